//! Builds the command line that repeats a run on real processes.

use std::ffi::OsString;

use keyrum_lab::formatting::shell_quote;

use crate::RunOptions;

/// Returns the `keyrum lab run` command that repeats a run with the same scenario, seed and settings.
pub(crate) fn replay_command(args: &RunOptions) -> String {
    let mut words: Vec<OsString> = ["keyrum", "lab", "run"].map(OsString::from).into();
    words.push(args.file.clone().into());
    words.extend(["--seed".into(), args.seed.to_string().into()]);
    if let Some(count) = args.seeds {
        words.extend(["--seeds".into(), count.to_string().into()]);
    }
    if args.outputs.measure {
        words.push("--measure".into());
    }
    for setting in &args.overrides {
        words.extend(["--set".into(), setting.to_string().into()]);
    }
    if args.packets {
        words.push("--packets".into());
    }
    if args.hosts {
        words.push("--hosts".into());
    }
    if let Some(library) = &args.power_loss {
        words.extend(["--power-loss".into(), library.clone().into()]);
    }
    if let Some(limit) = args.program_limit {
        let limit = humantime::format_duration(limit).to_string();
        words.extend(["--program-limit".into(), limit.replace(' ', "").into()]);
    }
    if !args.program.is_empty() {
        words.push("--".into());
        words.extend(args.program.iter().cloned());
    }

    let words: Vec<String> = words.iter().map(|word| shell_quote(&word.to_string_lossy())).collect();
    words.join(" ")
}
