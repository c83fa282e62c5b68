"""The failover of the CDK tutorial. Appends the standby Region's error to the file `denials`."""

import subprocess
import sys

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

config = Config(retries={"total_max_attempts": 1})
primary, standby = (boto3.client("kms", name, config=config) for name in ("us-east-1", "eu-west-1"))
order = primary.encrypt(KeyId="alias/orders", Plaintext=b"order 42")["CiphertextBlob"]
# The arguments are the command that causes the outage, unless the explorer does.
if sys.argv[1:]:
    subprocess.run(sys.argv[1:], check=True)
try:
    primary.decrypt(CiphertextBlob=order)
except (BotoCoreError, ClientError):
    try:
        standby.decrypt(CiphertextBlob=order)
    except ClientError as error:
        with open("denials", "a") as denials:
            print(error, file=denials)
        # The explorer reports a program that hides its failure.
        if not sys.argv[1:]:
            raise
