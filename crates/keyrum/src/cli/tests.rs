//! Tests that parse whole command lines.

use std::path::PathBuf;

use super::{CliCommand, Clock, Lab, parser};

fn parse(line: &str) -> Result<CliCommand, clap::Error> {
    parser::parse(line.split(' ')).map(|cli| cli.command)
}

/// Catches inconsistent flag definitions, which clap otherwise detects only when a debug build runs the command.
#[test]
fn the_clap_definition_is_consistent() {
    parser::command().debug_assert();
}

/// Catches a default that differs from what docs/guides/clients.md and `--help` promise.
#[test]
fn dev_needs_no_flags() {
    let Ok(CliCommand::Dev(dev)) = parse("keyrum dev") else { panic!() };
    assert_eq!(dev.deployment.regions, []);
    assert_eq!((dev.nodes, dev.ports()), (None, vec![4599]));
    assert_eq!(dev.data(), PathBuf::from(".keyrum"));
    assert!(!dev.is_ephemeral());
    let Ok(CliCommand::Dev(dev)) = parse("keyrum dev --ephemeral --port 0") else { panic!() };
    assert!(dev.is_ephemeral());
    assert_eq!(dev.deployment.emulation.propagation_delay.or(dev.deployment.emulation.hold_transient), None);
    let delays = "--propagation-delay 5m --hold-transient 1500ms";
    let Ok(CliCommand::Dev(dev)) = parse(&format!("keyrum dev {delays}")) else { panic!() };
    let delays = [dev.deployment.emulation.propagation_delay, dev.deployment.emulation.hold_transient];
    assert_eq!(delays.map(|delay| delay.unwrap().as_millis()), [300_000, 1_500]);
    assert!(parse("keyrum dev --propagation-delay 301s").is_err());
    assert!(parse("keyrum dev --hold-transient 2").is_err());
    assert!(parse("keyrum dev --ephemeral --data x").is_err());
    assert!(parse("keyrum dev --regions nowhere").is_err());
}

/// Catches a `keyrum dev -- COMMAND` that conflicts with a cluster that is already running, or that discards data
/// despite `--data`.
#[test]
fn dev_with_a_command_defaults_to_a_private_cluster() {
    for (flags, port, ephemeral) in [("", 0, true), ("--port 4599 ", 4599, true), ("--data x ", 0, false)] {
        let Ok(CliCommand::Dev(dev)) = parse(&format!("keyrum dev {flags}-- pytest --port 1")) else {
            panic!("{flags}")
        };
        assert_eq!((dev.ports(), dev.is_ephemeral()), (vec![port], ephemeral));
        assert_eq!(dev.program, ["pytest", "--port", "1"]);
    }
    assert!(parse("keyrum dev pytest").is_err());
}

/// Catches a common duration format that is rejected or misread.
#[test]
fn common_duration_formats_are_parsed() {
    for (text, ms) in [("8d", 691_200_000), ("90s", 90_000), ("500ms", 500), ("1h30m", 5_400_000)] {
        let Ok(CliCommand::Clock(Clock::Advance(advance))) = parse(&format!("keyrum clock advance {text}")) else {
            panic!("{text}")
        };
        assert_eq!(advance.by.as_millis(), ms, "{text}");
    }
    for bad in ["8", "-8d", "0s", "10us", "soon"] {
        assert!(parse(&format!("keyrum clock advance {bad}")).is_err(), "{bad}");
    }
}

/// Catches a simulation that needs a seed, and a default seed that ends the search of `--without`.
#[test]
fn only_a_missing_mechanism_starts_a_search() {
    for (flags, is_search) in [
        ("sim", false),
        ("sim bridge", false),
        ("sim --without pre-vote", true),
        ("sim bridge --without pre-vote", true),
        ("sim bridge --without pre-vote --seed 1", false),
    ] {
        let Ok(CliCommand::Lab(Lab::Sim(args))) = parse(&format!("keyrum lab {flags}")) else { panic!("{flags}") };
        assert_eq!(args.is_search(), is_search, "{flags}");
    }
}

/// Catches a simulation of zero length, which would always pass, and numbers of Regions or nodes that the simulator
/// would not honour.
#[test]
fn simulation_flags_are_validated() {
    for bad in ["-1", "0", "-0", "inf", "-inf", "nan", "1e9", "x", ""] {
        let parsed = parse(&format!("keyrum lab sim --seed 1 --minutes={bad}"));
        let message = parsed.unwrap_err().to_string();
        assert!(message.contains("--minutes"), "{bad}: {message}");
    }
    for good in ["0.25", "1", "90"] {
        assert!(parse(&format!("keyrum lab sim --seed 1 --minutes {good}")).is_ok());
    }
    for (flags, is_valid) in [
        ("--region-count 0", false),
        ("--region-count 2", true),
        ("--region-count 3", true),
        ("--region-count 4", false),
        ("--nodes 0", false),
        ("--nodes 5", true),
        ("--nodes 6", false),
        ("x", true),
        ("x --nodes 5", false),
        ("x y", false),
        ("--regions 2", false),
        ("--set nodes=5", false),
        ("--markdown", false),
        ("--seeds 2 --markdown", true),
    ] {
        let parsed = parse(&format!("keyrum lab sim --seed 1 {flags}"));
        assert_eq!(parsed.is_ok(), is_valid, "{flags}");
    }
}
