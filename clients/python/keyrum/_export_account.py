"""Reads an account's identities and keys into the format that docs/reference/deployed.md describes.

A member of the export is either complete or absent. An absent one has an entry in the `Unreadable` list of the same
object, so a reader never mistakes a denied call for an empty list or a default policy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timezone
from multiprocessing.pool import ThreadPool
from typing import Any

from ._export_calls import Json, ReadOnlyClient, UnreadableError
from ._program import KeyrumError

FORMAT_VERSION = 1

#: How many keys are read at once. It is low because the account's applications share its request quotas.
THREADS = 4

IAM_LISTS = ("UserDetailList", "GroupDetailList", "RoleDetailList", "Policies")

#: The settings that every AWS managed key has, by the operation that reads them.
MANAGED_KEY_SETTINGS: dict[str, Json] = {
    "ListResourceTags": {"Tags": []},
    "GetKeyRotationStatus": {"Rotation": {"KeyRotationEnabled": True}},
}

#: Receives a line of progress, and whether that line ends a step. Only the others may be dropped.
Progress = Callable[[str, bool], None]


def read_account(session: Any, regions: list[str], progress: Progress) -> Json:
    """Return the export of the account to which a boto3 session's credentials belong."""
    identity, sts_region, endpoint = _identify(session, regions)
    progress(f"Exporting account {identity['Account']} as {identity['Arn']}, from {endpoint}", True)

    return {
        "KeyrumExport": FORMAT_VERSION,
        "Account": identity["Account"],
        "Partition": identity["Arn"].split(":")[1],
        "ExportedAt": datetime.now(timezone.utc),
        "Iam": _read_iam(ReadOnlyClient(session, "iam", sts_region), progress),
        "Regions": [_read_region(ReadOnlyClient(session, "kms", region), region, progress) for region in regions],
    }


def _identify(session: Any, regions: list[str]) -> tuple[Json, str, str]:
    """Return the caller's identity from the first Region that responds, with that Region and its endpoint."""
    failures = []
    for region in regions:
        sts = ReadOnlyClient(session, "sts", region)
        try:
            return sts.call("GetCallerIdentity"), region, sts.endpoint
        except UnreadableError as error:
            failures.append(f"{region}: {error.code}: {error}")
    causes = "; ".join(failures)
    raise KeyrumError(f"cannot identify the account ({causes}); check the credentials, the Regions and the network")


@contextmanager
def _recording_failure(part: Json) -> Iterator[None]:
    """Turn a failed call into an entry of the part's `Unreadable` list."""
    try:
        yield
    except UnreadableError as error:
        part.setdefault("Unreadable", []).append(error.entry)


def _read_iam(iam: ReadOnlyClient, progress: Progress) -> Json:
    exported: Json = {}
    with _recording_failure(exported):
        by_arn: dict[str, dict[str, Json]] = {name: {} for name in IAM_LISTS}
        for page in iam.pages("GetAccountAuthorizationDetails", PaginationConfig={"PageSize": 1000}):
            for name in IAM_LISTS:
                for item in page.get(name, []):
                    _add_iam_item(by_arn[name], item)
            progress(f"IAM: {sum(map(len, by_arn.values()))} identities and policies so far", False)

        exported.update({name: [items[arn] for arn in sorted(items)] for name, items in by_arn.items()})
        exported["Policies"] = _without_unused_aws_policies(exported)
        users, groups, roles, policies = (len(exported[name]) for name in IAM_LISTS)
        progress(f"IAM: users {users}, groups {groups}, roles {roles}, managed policies {policies}", True)
    return exported


def _add_iam_item(by_arn: dict[str, Json], item: Json) -> None:
    """Add an identity, or a managed policy with only its default version, whichever page has that version."""
    if "PolicyVersionList" in item:
        versions = by_arn.get(item["Arn"], {}).get("PolicyVersionList", []) + item["PolicyVersionList"]
        item["PolicyVersionList"] = [version for version in versions if version.get("IsDefaultVersion")][-1:]
    by_arn[item["Arn"]] = item


def _without_unused_aws_policies(iam: Json) -> list[Json]:
    """Return the account's own policies, and those of AWS that it uses. moto lists all of AWS's, which is 8 MB."""
    used: set[str | None] = set()
    for holder in iam["UserDetailList"] + iam["GroupDetailList"] + iam["RoleDetailList"]:
        used.update(policy["PolicyArn"] for policy in holder.get("AttachedManagedPolicies", []))
        used.add(holder.get("PermissionsBoundary", {}).get("PermissionsBoundaryArn"))
    return [policy for policy in iam["Policies"] if policy["Arn"] in used or ":iam::aws:policy/" not in policy["Arn"]]


def _read_region(kms: ReadOnlyClient, region: str, progress: Progress) -> Json:
    exported: Json = {"Region": region}
    progress(f"{region}: listing aliases and keys", True)

    # Aliases are listed first, so that the list of keys has every target that has not been deleted since.
    with _recording_failure(exported):
        aliases = kms.items("ListAliases", "Aliases", PaginationConfig={"PageSize": 100})
        with_target = (alias for alias in aliases if "TargetKeyId" in alias)
        exported["Aliases"] = sorted(with_target, key=lambda alias: alias["AliasName"])

    with _recording_failure(exported):
        listed = kms.items("ListKeys", "Keys", PaginationConfig={"PageSize": 1000})
        listed = sorted({key["KeyId"]: key for key in listed}.values(), key=lambda key: key["KeyId"])
        keys, deleted = [], set()
        # Unlike those of concurrent.futures, this pool's threads do not delay the exit after Ctrl-C.
        with ThreadPool(THREADS) as pool:
            for done, (entry, key) in enumerate(zip(listed, pool.imap(lambda key: _read_key(kms, key), listed)), 1):
                if key is None:
                    deleted.add(entry["KeyId"])
                else:
                    keys.append(key)
                progress(f"{region}: {done} of {len(listed)} keys", done == len(listed))

        exported["Keys"] = keys
        if "Aliases" in exported:
            exported["Aliases"] = [alias for alias in exported["Aliases"] if alias["TargetKeyId"] not in deleted]
    return exported


def _read_key(kms: ReadOnlyClient, listed: Json) -> Json | None:
    """Return a key of ListKeys with everything that can be read about it, or `None` if it has been deleted since."""
    key: Json = {"KeyId": listed["KeyId"], "KeyArn": listed["KeyArn"]}
    key_id = key["KeyId"]

    with _recording_failure(key):
        key["KeyMetadata"] = kms.call("DescribeKey", KeyId=key_id)["KeyMetadata"]
    if "KeyMetadata" not in key:
        return None if key["Unreadable"][0]["Code"] == "NotFoundException" else key

    with _recording_failure(key):
        key["Policy"] = kms.call("GetKeyPolicy", KeyId=key_id, PolicyName="default")["Policy"]
    with _recording_failure(key):
        grants = kms.items("ListGrants", "Grants", KeyId=key_id, PaginationConfig={"PageSize": 100})
        key["Grants"] = sorted(grants, key=lambda grant: grant["GrantId"])
    with _recording_failure(key):
        key["Tags"] = kms.items("ListResourceTags", "Tags", KeyId=key_id)
    if _rotates_automatically(key["KeyMetadata"]):
        with _recording_failure(key):
            key["Rotation"] = kms.call("GetKeyRotationStatus", KeyId=key_id)
    if key["KeyMetadata"].get("KeyManager") == "AWS":
        _supply_managed_settings(key)
    return key


def _supply_managed_settings(key: Json) -> None:
    """Replace the denied reads of an AWS managed key's fixed settings. The policy of `aws/acm` denies them."""
    for failure in key.pop("Unreadable", []):
        if failure["Code"].startswith("AccessDenied") and failure["Operation"] in MANAGED_KEY_SETTINGS:
            key.update(MANAGED_KEY_SETTINGS[failure["Operation"]])
        else:
            key.setdefault("Unreadable", []).append(failure)


def _rotates_automatically(metadata: Json) -> bool:
    """Return whether a key is of the one kind that supports automatic rotation."""
    spec = metadata.get("KeySpec") or metadata.get("CustomerMasterKeySpec")
    return bool(spec == "SYMMETRIC_DEFAULT" and metadata.get("Origin") == "AWS_KMS")
