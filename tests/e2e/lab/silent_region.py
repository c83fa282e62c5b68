"""Runs a boto3 example under the outage of the experiment `silent-region`, timed by the example's own requests.

    silent_region.py KEYRUM EXAMPLE [--repaired]

The experiment starts its outage at a fixed time, by which a busy machine may not even have imported boto3.
"""

import runpy
import subprocess
import sys
from pathlib import Path

from botocore.awsrequest import AWSPreparedRequest, AWSResponse
from botocore.httpsession import URLLib3Session

# The outage begins when an example sends this operation for this time. Its set-up is then complete.
FIRST_REQUEST_OF_OUTAGE = {
    "data_key_cache": ("GenerateDataKey", 2),
    "failover": ("Decrypt", 2),
    "retry": ("ListKeys", 2),
}

# The outage ends after this many failed requests. `retry` needs two to notice it, and then sends CreateKey.
FAILURES_MAX = 4

keyrum, *sys.argv = sys.argv[1:]
send = URLLib3Session.send
operations: list[str] = []
failures = 0


def fault(*words: str) -> None:
    subprocess.run([keyrum, "fault", *words], check=True)


def begin_outage() -> None:
    # A replica must have reached its Region before the first one stops responding.
    subprocess.run([keyrum, "test", "settle"], check=True)
    fault("pause", "us-east-1/2")
    fault("pause", "us-east-1/3")


def send_under_outage(session: URLLib3Session, request: AWSPreparedRequest) -> AWSResponse:
    global failures
    operation = request.headers["X-Amz-Target"].decode().removeprefix("TrentService.")
    operations.append(operation)
    if (operation, operations.count(operation)) == FIRST_REQUEST_OF_OUTAGE[Path(sys.argv[0]).stem]:
        begin_outage()

    response = None
    try:
        response = send(session, request)
        return response
    finally:
        if response is None or response.status_code >= 500:
            failures += 1
            if failures == FAILURES_MAX:
                fault("heal")


URLLib3Session.send = send_under_outage
try:
    runpy.run_path(sys.argv[0], run_name="__main__")
finally:
    if failures < FAILURES_MAX:
        fault("heal")
