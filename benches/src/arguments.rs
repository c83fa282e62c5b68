//! Parses the command line of `keyrum-benches`.

use std::fmt;
use std::path::PathBuf;

/// The text of `--help`.
pub(crate) const HELP: &str = "\
Measures Keyrum against baselines on this machine, and prints the results.

  keyrum-benches [BENCHMARK]... [OPTION]...

Benchmarks (all of them, unless some are named):

  create      CreateKey on three nodes, against puts to three etcd members
  encrypt     Encrypt on a leader, against a bare server
  endpoint    Encrypt, CreateKey and failover through the endpoint, against spreading and HAProxy
  work        instructions, allocations and system calls per request
  failover    how long writes stall when a leader is killed
  handover    how long writes stall when a leader is stopped gracefully
  dev         `keyrum dev` with 2 and 36 Regions: start, restart and idle cost
  guarded     what a signature, a policy, a grant and an audit record add to Encrypt
  fixture     reset and restore of a test cluster, and the overhead of `lab explore`
  peers       `keyrum dev` against moto's server, MiniStack and each --emulator
  keys        many keys: memory, disk, restart, and reads during a snapshot
  backup      online backup and restore of many keys: time and peak memory
  history     queries of the event history, and the cost of its index
  changes     how fast a change of a multi-Region key reaches three Regions
  rotations   `clock advance` over many multi-Region keys, and its effect on Encrypt
  check       `keyrum failover check` of 1,000 and 10,000 keys
  account     load and check of an export with 2,000 keys and 5,000 roles, and of a 200 MB state
  sim         CPU seconds until `lab sim` finds each failure, and its speed

Options:

  --write         update benches/results.json, and the pages that show it;
                  with only some benchmarks, the existing results must be of the same build
  --seconds S     length of a time slice [default: 1.5]
  --keys N        number of keys for `keys` and `backup` [default: 1000000]
  --data DIR      directory for the clusters' data [default: the temporary directory]
  --keyrum FILE   the binary to measure [default: build it as `make run` does]
  --packaged FILE the packages' binary of the same commit, which `fixture` and `peers` measure too
  --commit REV    the commit that --keyrum and --packaged were built from [default: unknown]
  --etcd FILE     another etcd to compare with, besides the one on PATH; may be repeated
  --emulator NAME=COMMAND
                  another KMS emulator for `peers`; the shell command must serve 127.0.0.1:$PORT;
                  may be repeated

Comparisons with a baseline that is not installed are skipped. See benches/README.md.
";

/// One benchmark, which can be run alone. `Display` gives its name on the command line and in `results.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Benchmark {
    Encrypt,
    Endpoint,
    Create,
    Instructions,
    Failover,
    Handover,
    Keys,
    Propagation,
    Rotations,
    FailoverCheck,
    LargeAccount,
    Dev,
    Fixture,
    Backup,
    History,
    OtherEmulators,
    SecurityOverhead,
    Sim,
}

impl Benchmark {
    /// All benchmarks in the order of a full run, which is also the order of the headline rows.
    pub(crate) const ALL: [Self; 18] = [
        Self::Create,
        Self::Encrypt,
        Self::Endpoint,
        Self::Instructions,
        Self::Failover,
        Self::Handover,
        Self::Dev,
        Self::SecurityOverhead,
        Self::Fixture,
        Self::OtherEmulators,
        Self::Keys,
        Self::Backup,
        Self::History,
        Self::Propagation,
        Self::Rotations,
        Self::FailoverCheck,
        Self::LargeAccount,
        Self::Sim,
    ];

    /// Returns whether the benchmark has rows in the project's README, for which it measures the packaged binary too.
    pub(crate) fn measures_packaged(self) -> bool {
        matches!(self, Self::Fixture | Self::OtherEmulators)
    }
}

impl fmt::Display for Benchmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Encrypt => "encrypt",
            Self::Endpoint => "endpoint",
            Self::Create => "create",
            Self::Instructions => "work",
            Self::Failover => "failover",
            Self::Handover => "handover",
            Self::Keys => "keys",
            Self::Propagation => "changes",
            Self::Rotations => "rotations",
            Self::FailoverCheck => "check",
            Self::LargeAccount => "account",
            Self::Dev => "dev",
            Self::Fixture => "fixture",
            Self::Backup => "backup",
            Self::History => "history",
            Self::OtherEmulators => "peers",
            Self::SecurityOverhead => "guarded",
            Self::Sim => "sim",
        })
    }
}

/// How to start a KMS emulator.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct EmulatorCommand {
    pub(crate) name: String,
    /// One program with its arguments, in which the shell expands `$PORT`.
    pub(crate) command: String,
}

impl EmulatorCommand {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((name, command)) if !name.is_empty() && !command.is_empty() => {
                Ok(Self { name: name.to_owned(), command: command.to_owned() })
            }
            _ => Err("--emulator takes NAME=COMMAND, such as 'other 1.0=other-kms --port $PORT'".to_owned()),
        }
    }
}

/// The parsed command line. [`HELP`] describes each option.
#[derive(Debug, PartialEq)]
pub(crate) struct Arguments {
    pub(crate) benchmarks: Vec<Benchmark>,
    pub(crate) write: bool,
    pub(crate) slice_seconds: f64,
    pub(crate) keys: usize,
    pub(crate) data: PathBuf,
    pub(crate) keyrum: Option<PathBuf>,
    pub(crate) packaged: Option<PathBuf>,
    pub(crate) commit: Option<String>,
    pub(crate) etcds: Vec<PathBuf>,
    pub(crate) emulators: Vec<EmulatorCommand>,
}

impl Arguments {
    /// Parses the arguments after the program name. Returns `None` for `--help`.
    pub(crate) fn parse(args: &[String]) -> Result<Option<Self>, String> {
        let mut arguments = Self {
            benchmarks: Vec::new(),
            write: false,
            slice_seconds: 1.5,
            keys: 1_000_000,
            data: std::env::temp_dir(),
            keyrum: None,
            packaged: None,
            commit: None,
            etcds: Vec::new(),
            emulators: Vec::new(),
        };
        let mut rest = args.iter();
        while let Some(argument) = rest.next() {
            let mut value = || rest.next().ok_or(format!("{argument} needs a value"));
            match argument.as_str() {
                "--help" | "-h" => return Ok(None),
                "--write" => arguments.write = true,
                "--data" => arguments.data = value()?.into(),
                "--keyrum" => arguments.keyrum = Some(value()?.into()),
                "--packaged" => arguments.packaged = Some(value()?.into()),
                "--commit" => arguments.commit = Some(value()?.clone()),
                "--etcd" => arguments.etcds.push(value()?.into()),
                "--emulator" => arguments.emulators.push(EmulatorCommand::parse(value()?)?),
                "--seconds" => {
                    let seconds = value()?.parse().ok().filter(|s| (0.1..=600.0).contains(s));
                    arguments.slice_seconds = seconds.ok_or("--seconds takes 0.1 to 600")?;
                }
                "--keys" => {
                    let keys = value()?.parse().ok();
                    let keys = keys.filter(|keys| (1..=5_000_000).contains(keys));
                    arguments.keys = keys.ok_or("--keys takes 1 to 5000000")?;
                }
                "all" => arguments.benchmarks.extend(Benchmark::ALL),
                name => match Benchmark::ALL.into_iter().find(|benchmark| benchmark.to_string() == name) {
                    Some(benchmark) => arguments.benchmarks.push(benchmark),
                    None => return Err(format!("there is no benchmark {name:?}; see --help")),
                },
            }
        }

        if arguments.commit.is_some() && arguments.keyrum.is_none() && arguments.packaged.is_none() {
            return Err("--commit describes the binaries in --keyrum and --packaged; name one, or omit it".to_owned());
        }
        if arguments.benchmarks.is_empty() {
            arguments.benchmarks.extend(Benchmark::ALL);
        }
        if arguments.packaged.is_some() && !arguments.benchmarks.iter().any(|benchmark| benchmark.measures_packaged()) {
            return Err(
                "only `fixture` and `peers` measure --packaged; for other benchmarks, name it with --keyrum".to_owned()
            );
        }
        Ok(Some(arguments))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<Arguments>, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Arguments::parse(&words)
    }

    /// Catches a benchmark that cannot be selected by name or is missing from the help, and invalid options that are
    /// accepted.
    #[test]
    fn benchmarks_are_found_by_name() {
        for benchmark in Benchmark::ALL {
            assert_eq!(parse(&benchmark.to_string()).unwrap().unwrap().benchmarks, [benchmark]);
            assert!(HELP.contains(&format!("\n  {benchmark} ")), "{benchmark}");
        }
        assert_eq!(parse("").unwrap(), parse("all").unwrap());
        assert_eq!(parse("create --seconds 3 --write").unwrap().unwrap().slice_seconds, 3.0);
        assert!(parse("failure").is_err() && parse("--seconds").is_err());
        assert!(parse("--seconds -1").is_err() && parse("--keys 0").is_err());
        assert_eq!(parse("--keys 5000").unwrap().unwrap().keys, 5_000);
        assert!(parse("--commit HEAD").is_err() && parse("--keyrum k --commit HEAD").is_ok());
        assert_eq!(parse("--packaged k --commit HEAD").unwrap().unwrap().benchmarks, Benchmark::ALL);
        assert!(parse("peers --packaged k").is_ok() && parse("fixture --packaged k").is_ok());
        assert!(parse("keys --packaged k").is_err());
        assert_eq!(parse("--emulator a=b=c").unwrap().unwrap().emulators[0].command, "b=c");
        assert!(parse("--emulator a").is_err() && parse("--emulator a=").is_err());
        assert_eq!(parse("--help").unwrap(), None);
    }
}
