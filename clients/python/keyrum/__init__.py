"""Start and control a Keyrum cluster in tests.

with keyrum.Cluster(regions=["us-east-1", "eu-west-1"], nodes=3) as cluster:
    kms = cluster.client("kms", region_name="us-east-1")
    cluster.kill("us-east-1/leader")
"""

from ._program import KeyrumError, find_program
from ._scope import FaultScope, Scope
from ._types import ActiveFault, Call, Credentials, Decision, Denial, Facts, Message, Node, Nodes, Snapshot, Step
from .cluster import Cluster

__all__ = [
    "ActiveFault",
    "Call",
    "Cluster",
    "Credentials",
    "Decision",
    "Denial",
    "Facts",
    "FaultScope",
    "KeyrumError",
    "Message",
    "Node",
    "Nodes",
    "Scope",
    "Snapshot",
    "Step",
    "find_program",
]
