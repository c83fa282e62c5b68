"""The JSON documents of the ready file and the control API."""

from __future__ import annotations

from typing import Any, NewType, TypedDict

Snapshot = NewType("Snapshot", str)


class Node(TypedDict):
    """One node's ID, addresses, data directory and process ID."""

    id: int
    api: str
    peer: str
    admin: str
    data: str
    pid: int


class Nodes(TypedDict):
    """A Region's nodes."""

    nodes: list[Node]


class Stack(TypedDict):
    """A CloudFormation stack. `resources` has the `type`, `id` and `arn` of each logical ID."""

    name: str
    region: str
    account: str
    resources: dict[str, dict[str, str]]
    outputs: dict[str, str]


class _OptionalFacts(TypedDict, total=False):
    stacks: list[Stack]
    project: str


class Facts(_OptionalFacts):
    """The addresses of the cluster's endpoint and nodes, and its stacks and project file if it has any."""

    endpoint: str
    regions: dict[str, Nodes]


class Denial(TypedDict):
    """Why a call was denied.

    `policy` has the explicit Deny, whose position from 1 is `statement`, or else lacks an Allow. Only `reason` is set
    if the node evaluated no policy.
    """

    action: str | None
    resource: str | None
    reason: str
    policy: str | None
    statement: int | None
    sid: str | None
    advice: list[str]


class _OptionalDecision(TypedDict, total=False):
    role_from_url: bool


class Decision(_OptionalDecision):
    """What the node used for a call.

    `key_arn` is the key behind the request's ID, alias or ciphertext. `lag` is whether the call saw the old state of a
    lag. `role_from_url` is present if the URL of a selected role has replaced the root user. `summary` has the record
    as lines of text.
    """

    principal: str
    account: str
    undeclared_role: str | None
    via_service: str | None
    source_arn: str | None
    key_arn: str | None
    destination_key_arn: str | None
    read_mode: str | None
    lag: bool
    denial: Denial | None
    summary: list[str]


class _OptionalCall(TypedDict, total=False):
    message: str
    client_kept_waiting: bool
    client_gave_up: bool
    succeeded_later: bool
    message_type: str
    has_marker: bool
    truncated: bool


class Call(_OptionalCall):
    """One KMS request that the endpoint received.

    `key` is the key as the request names it. `status` is the HTTP status, or None if no response has been sent.
    `fault` is the number of the injected fault that affected the request. `undeclared_role` is the ARN of the
    caller's role if that role does not exist, in which case the call had the rights of the root user.
    It and `decision` are None if no node has authenticated the call and responded. `message` is the error's message.
    `client_kept_waiting` is present if the client has not given up on a response that a fault withheld, and
    `client_gave_up` if it closed its connection first. `succeeded_later` marks a failed call whose request has
    succeeded since. `has_marker` and `truncated` place a call among the pages of a list.
    """

    number: int
    request_id: str
    operation: str
    region: str
    key: str | None
    encryption_context: dict[str, str] | None
    access_key: str | None
    status: int | None
    error: str | None
    fault: int | None
    undeclared_role: str | None
    decision: Decision | None


class ActiveFault(TypedDict):
    """An injected fault on one `holder`, which is a node, the endpoint or a mock key store."""

    number: int
    fault: str
    holder: str
    description: str
    since_ms: int
    left_ms: int | None
    effect_count: int
    effects: str
    details: dict[str, Any]


# A message between Regions. The class syntax cannot declare a field named `from`.
Message = TypedDict("Message", {"from": str, "to": str, "message": str, "key": "str | None"})


class Step(TypedDict):
    """The message that a step delivered, if any, and the number of messages that are still held."""

    delivered: Message | None
    waiting: int


class Credentials(TypedDict):
    """The credentials of a role session, as in the response of AssumeRole."""

    AccessKeyId: str
    SecretAccessKey: str
    SessionToken: str
    Expiration: str
