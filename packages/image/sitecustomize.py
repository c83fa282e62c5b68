"""Point `aws`, `awslocal` and boto3 in the image at the container's own endpoint, unless the user chose another.

Python imports this module at startup. A process that `docker exec` starts does not inherit the entrypoint's variables,
and fixed values in the image's configuration could not follow KEYRUM_PORT or DEFAULT_REGION.
"""

import os
import re

# The variables that name the first Region, in the order of precedence that docker-entrypoint.sh gives them.
REGION_VARIABLES = (
    "KEYRUM_REGIONS",
    "KEYRUM_DEFAULT_REGION",
    "LOCALSTACK_AWS_DEFAULT_REGION",
    "LOCALSTACK_DEFAULT_REGION",
    "DEFAULT_REGION",
    "AWS_REGION",
)


def first(variable: str) -> str:
    """Return the first item of a comma-separated variable, or an empty string if the variable is unset."""
    return os.environ.get(variable, "").split(",")[0].strip()


def set_default(variable: str, value: str) -> None:
    """Set a variable that is unset or empty."""
    if not os.environ.get(variable):
        os.environ[variable] = value


def endpoint() -> str:
    """Return the URL of the container's first port."""
    port = first("KEYRUM_PORT")
    return f"http://127.0.0.1:{port if port.isdigit() else 4566}"


def region() -> str:
    """Return the Region that the container's variables name. Like the entrypoint, ignore invalid names."""
    is_region = re.compile(r"([a-z0-9]+-){2,}[0-9]{1,2}").fullmatch
    return next(filter(is_region, map(first, REGION_VARIABLES)), "us-east-1")


set_default("AWS_ENDPOINT_URL", endpoint())
# The variable would override the Region in the user's configuration file. Path.expanduser would raise an
# exception for a user without a home directory.
if not os.path.exists(os.path.expanduser(os.environ.get("AWS_CONFIG_FILE", "~/.aws/config"))):  # noqa: PTH110, PTH111
    set_default("AWS_DEFAULT_REGION", region())
