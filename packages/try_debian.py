"""The test of the Debian package, which `packages/try.py debian` runs.

It installs the package on this machine, and then purges it and deletes its data. It therefore runs only where it finds
no trace of another installation.
"""

# ruff: noqa: S101, S106, S607

import os
import pathlib
import pwd
import shlex
import shutil
import socket
import subprocess
import sys
from typing import Any

import boto3
from trial import call, made, run, serve

BINARY = pathlib.Path("/usr/bin/keyrum")
DATA = pathlib.Path("/var/lib/keyrum")
OPTIONS = pathlib.Path("/etc/default/keyrum")
SERVICE = pathlib.Path("/usr/lib/systemd/system/keyrum.service")
BOOT_LINK = pathlib.Path("/etc/systemd/system/multi-user.target.wants/keyrum.service")
HOST = "127.0.0.1"
PORT = 4599


def existing_files() -> list[pathlib.Path]:
    """Return the files of an installation, including those that remain after `apt-get remove` or were added by hand."""
    found = [path for path in (BINARY, DATA, OPTIONS, SERVICE, BOOT_LINK) if os.path.lexists(path)]
    # A unit or a drop-in could point the service at another data directory.
    for units in ("/etc/systemd/system", "/run/systemd/system", "/usr/local/lib/systemd/system"):
        found.extend(pathlib.Path(units).glob("keyrum.service*"))
    return found


def is_listening(port: int) -> bool:
    """Return whether a local port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def kms(region: str, port: int = PORT) -> Any:
    """Return a client for one Region of the service."""
    url = f"http://{HOST}:{port}"
    return boto3.client("kms", region, endpoint_url=url, aws_access_key_id="test", aws_secret_access_key="test")


def administer(folder: pathlib.Path) -> None:
    """Run administrative commands as root, as the installation guide says, and check who owns the resulting files."""
    user = pwd.getpwnam("keyrum")
    for command in (
        "clock advance 1d",
        "fault outage us-east-1",
        "fault heal",
        "cluster add-region ap-south-1",
        "cluster backup --archive --output backup",
        "cluster status",
    ):
        run(BINARY, *command.split(), "--data", DATA, folder=folder)
        is_foreign = f"! ( -uid {user.pw_uid} -gid {user.pw_gid} )".split()
        foreign = run("find", DATA, "-ignore_readdir_race", *is_foreign)
        assert not foreign, f"`keyrum {command}` left files that the service does not own:\n{foreign}"

    assert (folder / "backup").owner() == "root", "the backup does not belong to the caller"


def try_service(folder: pathlib.Path) -> None:
    """Enable the service, administer it, use a new Region, and restart it."""
    assert not is_listening(PORT), "the installation has started the service"
    run("systemctl", "enable", "--now", "keyrum")
    run("systemctl", "is-active", "keyrum")
    call(f"http://{HOST}:{PORT}")
    administer(folder)

    # The service starts us-west-2 on first use.
    ciphertexts = {}
    for region in ("us-east-1", "ap-south-1", "us-west-2"):
        key = kms(region).create_key()["KeyMetadata"]["KeyId"]
        ciphertexts[region] = kms(region).encrypt(KeyId=key, Plaintext=b"hello")["CiphertextBlob"]
    crashes = run("systemctl", "show", "--property=NRestarts", "--value", "keyrum").strip()
    assert crashes == "0", f"systemd restarted the service {crashes} times"

    # The new port shows that the service has restarted, and has read its options.
    with socket.create_server((HOST, 0)) as unused:
        port = unused.getsockname()[1]
    OPTIONS.write_text(f'KEYRUM_OPTIONS="--port {port}"\n')
    run("systemctl", "restart", "keyrum")
    for region, ciphertext in ciphertexts.items():
        assert kms(region, port).decrypt(CiphertextBlob=ciphertext)["Plaintext"] == b"hello"
    assert f"{HOST}:{port}" in run("journalctl", "--unit", "keyrum"), "the journal lacks the service's output"

    run("apt-get", "remove", "-qy", "keyrum")
    assert not is_listening(port), "removing the package did not stop the service"


def try_command(folder: pathlib.Path) -> None:
    """Run the unit's command as the unit's user, without systemd."""
    print("try.py: systemd is not running, so only the service's command is tested", file=sys.stderr)
    unit = dict(line.split("=", 1) for line in SERVICE.read_text().splitlines() if "=" in line)
    command = [word for word in shlex.split(unit["ExecStart"]) if not word.startswith("$")]

    # Create the directory that systemd would create for the unit's StateDirectory setting.
    DATA.mkdir(mode=0o700)
    for own in (DATA, folder):
        shutil.chown(own, unit["User"], unit["Group"])
    serve(command, folder, unit["User"])


def skip(reason: str) -> None:
    """Report the skip. Fail if the test was selected by name, so that a release cannot count it as passed."""
    if "debian" in sys.argv[1:]:
        sys.exit(f"try.py: cannot test the Debian package, because {reason}; run it as root on a fresh Debian")
    print(f"try.py: skipping the Debian package, because {reason}", file=sys.stderr)


def debian(folder: pathlib.Path) -> None:
    """Install the Debian package, test its service, and check that purging keeps the data."""
    if os.geteuid() != 0 or not shutil.which("dpkg"):
        return skip("installing it needs root and dpkg")
    if existing := existing_files():
        return skip(f"{existing[0]} already exists")
    # sd_booted(3) documents this check.
    has_systemd = pathlib.Path("/run/systemd/system").is_dir()
    if has_systemd and is_listening(PORT):
        sys.exit(f"try.py: the Debian service needs port {PORT}; stop the process that listens on it")

    package = made("keyrum_*.deb")
    try:
        run("apt-get", "install", "-qy", package)
        run("systemd-analyze", "verify", SERVICE)
        assert not os.path.lexists(BOOT_LINK), "the installation has enabled the service"
        if has_systemd:
            try_service(folder)
        else:
            try_command(folder)

        run("apt-get", "purge", "-qy", "keyrum")
        assert (DATA / "cluster.json").exists(), "purging the package removed the data directory"
    except BaseException:
        if has_systemd:
            subprocess.run(["journalctl", "--unit", "keyrum", "--lines", "30", "--no-pager"], check=False)
        raise
    finally:
        # dpkg removes only the links that it has created.
        BOOT_LINK.unlink(missing_ok=True)
        subprocess.run(["apt-get", "purge", "-qy", "keyrum"], check=False, capture_output=True)
        shutil.rmtree(DATA, ignore_errors=True)
