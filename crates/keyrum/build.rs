//! Links the `release` binary with `hot_functions.ld`, which places the functions of a request next to each other.
//! See docs/development/testing.md, "Build profiles".

use std::env;
use std::error::Error;
use std::path::Path;
use std::process::Command;

const SCRIPT: &str = "hot_functions.ld";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={SCRIPT}");

    // Cargo calls `dist` a release profile too, but only `dist` optimizes this crate.
    let is_release = env::var("PROFILE")? == "release" && env::var("OPT_LEVEL")? == "0";
    let argument = format!("-T{}/{SCRIPT}", env::var("CARGO_MANIFEST_DIR")?);
    if is_release && env::var("CARGO_CFG_TARGET_OS")? == "linux" && linker_accepts(&argument)? {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
    Ok(())
}

/// Links an empty program. Some linkers, such as gold and mold, cannot insert a section into their default layout.
fn linker_accepts(argument: &str) -> Result<bool, Box<dyn Error>> {
    let directory = env::var("OUT_DIR")?;
    let program = Path::new(&directory).join("empty.rs");
    std::fs::write(&program, "fn main() {}")?;

    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.arg(program).args(["--out-dir", &directory, "--target", &env::var("TARGET")?]);
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    Ok(rustc.arg(format!("-Clink-arg={argument}")).output()?.status.success())
}
