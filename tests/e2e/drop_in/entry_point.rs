//! Tests which files the image's entry point deletes. The container is an empty root directory in a private mount
//! namespace, where a script stands in for `keyrum`.
#![cfg(target_os = "linux")]

use std::process::Command;

use keyrum_prerequisites::{Prerequisite, succeeds};

const ENTRY_POINT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packages/image/docker-entrypoint.sh");

/// Starts a container whose data directory has the file `old`, with a volume that has one file. The volume is on the
/// root's file system, so only the mount table reveals it. Arguments: ENTRY_POINT MOUNT_POINT FILE
const CONTAINER: &str = r#"set -e
mkdir root
mount -t tmpfs none root
for name in bin dev etc lib lib64 proc usr; do
  if [ -e /$name ]; then mkdir root/$name; mount --rbind /$name root/$name; fi
done
mkdir -p root/opt root/volume root/var/lib/keyrum "root$2"
touch root/var/lib/keyrum/old "root/volume/$3"
mount --bind root/volume "root$2"
cp "$1" root/entry-point
cat >root/opt/keyrum <<'END'
#!/bin/sh
echo $(ls /volume) $(ls /var/lib/keyrum | grep -x old) ${KEYRUM_DISPOSABLE+disposable}
END
chmod +x root/opt/keyrum
shift 3
exec chroot root env -i PATH=/opt:/usr/bin:/bin "$@" sh /entry-point
"#;

/// Catches an entry point that deletes files on a volume, the rest of a cluster that is partly on one, or anything despite
/// `PERSISTENCE=1`, or that lets the restart action do so. Also catches a restart without a volume that keeps its data.
#[test]
fn only_the_containers_own_data_is_deleted() {
    if !Prerequisite::Namespaces.check(succeeds("unshare", &["-rm", "chroot", "/", "true"])) {
        return;
    }
    // Columns: the mount point, the volume's file, a variable, and what `keyrum` finds.
    for (mount_point, file, variable, expected) in [
        ("/unrelated", "file", "PERSISTENCE=0", "file disposable"),
        ("/unrelated", "file", "PERSISTENCE=false", "file disposable"),
        ("/unrelated", "file", "PERSISTENCE=1", "file old"),
        ("/unrelated", "file", "LOCALSTACK_PERSISTENCE=1", "file old"),
        ("/var/lib/keyrum", "file", "A=", "file"),
        ("/var/lib/keyrum/audit", "file", "A=", "file"),
        ("/var/lib/keyrum/.my keys/deep", "file", "A=", "file"),
        ("/var/lib/keyrum/us-east-1", "domain.key", "A=", "domain.key old"),
        ("/my keys", "file", "KEYRUM_DATA=/my keys/data", "file old"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut container = Command::new("unshare");
        container.args(["-rm", "sh", "-c", CONTAINER, "-", ENTRY_POINT, mount_point, file, variable]);
        let output = container.current_dir(&dir).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{mount_point} {variable}: {output:?}");
    }
}
