"""The AWS services that Keyrum serves, and how to recognize AWS's own endpoints."""

from __future__ import annotations

import re
import urllib.parse
from typing import NamedTuple

GLOBAL_ENDPOINT_VARIABLE = "AWS_ENDPOINT_URL"


class Service(NamedTuple):
    """A service that Keyrum serves."""

    signing_name: str
    endpoint_variable: str
    # Whether its clients stay with another emulator or with moto's mock, whose own services need it too.
    yields: bool


# The keys are botocore's names.
SERVICES = {
    "kms": Service("kms", "AWS_ENDPOINT_URL_KMS", yields=False),
    "sts": Service("sts", "AWS_ENDPOINT_URL_STS", yields=False),
    "iam": Service("iam", "AWS_ENDPOINT_URL_IAM", yields=True),
    "resourcegroupstaggingapi": Service("tagging", "AWS_ENDPOINT_URL_RESOURCE_GROUPS_TAGGING_API", yields=True),
}

ENDPOINT_VARIABLES = (GLOBAL_ENDPOINT_VARIABLE, *(service.endpoint_variable for service in SERVICES.values()))

# The domains of AWS's endpoints in all partitions, which include the FIPS, dual-stack and VPC endpoints.
AWS_HOST = re.compile(
    r"\.((amazonaws|amazonwebservices)\.(com|com\.cn|eu)|aws|aws\.scloud|ic\.gov|sgov\.gov|adc-e\.uk)\.?$"
)


def is_aws(url: str) -> bool:
    """Return whether a URL is an endpoint of AWS."""
    return bool(AWS_HOST.search(urllib.parse.urlsplit(url).hostname or ""))
