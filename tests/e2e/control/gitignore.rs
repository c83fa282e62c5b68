//! Tests that data directories are hidden from Git by a `.gitignore` file.

use std::fs;
use std::path::Path;
use std::process::Command;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Dev, keyrum};

fn is_hidden(directory: &Path) -> bool {
    fs::read_to_string(directory.join(".gitignore")).is_ok_and(|text| text == "*\n")
}

/// Runs a command that must succeed, and returns its standard output and standard error.
fn run(project: &Path, line: &str) -> String {
    let mut command = Command::new(keyrum());
    let output = command.args(line.split(' ')).current_dir(project).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn start(data: &Path) -> Dev {
    Dev::start(&["--nodes", "1", "--data", data.to_str().unwrap()]).await
}

/// Catches a new, existing, reset, copied or restored data directory whose keys `git add .` would stage. Also catches a
/// copy or a restore that warns or fails because of the `.gitignore`.
#[tokio::test(flavor = "multi_thread")]
async fn every_data_directory_is_hidden() {
    let project = tempfile::tempdir().unwrap();
    let (project, data) = (project.path(), project.path().join("data"));
    let first = start(&data).await;
    assert!(is_hidden(&data));
    drop(first);
    fs::remove_file(data.join(".gitignore")).unwrap();
    let _second = start(&data).await;
    assert!(is_hidden(&data));
    run(project, "test reset --data data");
    run(project, "cluster stop --data data");
    let printed = run(project, "cluster backup --data data --output copy");
    assert!(!printed.contains(".gitignore"), "{printed}");
    // `rm -r restored/*` leaves a directory that contains only the `.gitignore`.
    fs::create_dir(project.join("restored")).unwrap();
    fs::copy(data.join(".gitignore"), project.join("restored/.gitignore")).unwrap();
    run(project, "cluster restore copy --data restored");
    for name in ["data", "copy", "restored"] {
        assert!(is_hidden(&project.join(name)), "{name}");
    }
}

/// Catches a project that is hidden from Git because it is also the data directory, and key files in it that stay
/// visible.
#[tokio::test(flavor = "multi_thread")]
async fn a_project_stays_visible() {
    let project = tempfile::tempdir().unwrap();
    let project = project.path();
    fs::write(project.join("main.py"), "").unwrap();
    let dev = start(project).await;
    // The first request to a new Region creates that Region's directory.
    let first_use = RawRequest::kms("ListKeys", "{}").with_dummy_signature("test", "sa-east-1");
    assert_eq!(first_use.send(&dev.ready.endpoint).await.unwrap().status, 200);
    assert!(!project.join(".gitignore").exists());
    for name in ["certs", "key-stores", FIRST_REGION, SECOND_REGION, "sa-east-1"] {
        assert!(is_hidden(&project.join(name)), "{name}");
    }
}
