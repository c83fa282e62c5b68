//! Tests the parsing and validation of scenario files.

use keyrum_consensus::ReadMode;

use super::effect::{ClockChange, LinkChange, NodeChange};
use super::fault_plan::Traffic;
use super::*;

const PROCESSES: ExecutionMode = ExecutionMode::Processes { power_loss: false };
const PROCESSES_WITH_POWER_LOSS: ExecutionMode = ExecutionMode::Processes { power_loss: true };

fn parse(text: &str, execution_mode: ExecutionMode) -> Result<Scenario, String> {
    let parsed = Scenario::parse(Path::new("s.toml"), text, execution_mode);
    parsed.map_err(|error| error.to_string())
}

/// Parses a scenario for a simulation. `lines` starts at line 3, after the title and the duration.
fn parse_lines(lines: &str) -> Result<Scenario, String> {
    parse(&format!("title = \"t\"\nminutes = 1.0\n{lines}"), ExecutionMode::Simulation)
}

/// Parses a scenario whose only `[[fault]]` table starts at line 3 and has these settings.
fn parse_fault(settings: &str) -> Result<Scenario, String> {
    parse_lines(&format!("[[fault]]\nat = \"5s\"\n{settings}"))
}

/// Catches a setting whose parsed value differs from the value in the file.
#[test]
fn all_settings_are_parsed() {
    let text = r#"
        title = "A stale read"
        about = "What it shows."
        minutes = 0.5
        [topology]
        regions = ["us-east-1", "eu-west-1"]
        nodes = 5
        snapshot_every = 50
        [random]
        kinds = ["crash", "clock-jump"]
        per_minute = 6
        [[fault]]
        inject = "isolate eu-west-1/follower --direction out --clients"
        at = "5s"
        for = "1500ms"
        [[fault]]
        inject = "cut event-region eu-west-1"
        at = "6s"
        for = "3s"
        when = "primary-moves"
        [[fault]]
        inject = "clock-off us-east-1/2 --by -5s"
        at = "7s"
        for = "1s"
        [[workload]]
        kind = "sessions"
        clients = 4
        reads = "lease"
        [[workload]]
        kind = "key-lifecycle"
        reads = "local"
        node = "leader"
        region = "eu-west-1"
        objects = 7
        readers = { clients = 2, reads = "eventual", node = 3 }
        [[expect]]
        checker = "linearizable"
        verdict = "false"
    "#;

    let scenario = parse(text, ExecutionMode::Simulation).unwrap();
    assert_eq!(scenario.title, "A stale read");
    assert_eq!(scenario.minutes(), 0.5);
    let topology = &scenario.topology;
    assert_eq!(topology.regions(), ["us-east-1", "eu-west-1"]);
    assert_eq!((topology.nodes(), topology.snapshot_every()), (5, Some(50)));
    let random = scenario.random.as_ref().unwrap();
    assert_eq!(random.kinds(ExecutionMode::Simulation, topology), [FaultKind::Crash, FaultKind::ClockJump]);
    assert_eq!(random.per_minute(), 6.0);

    let [one_way, sever, clock] = &scenario.faults().collect::<Vec<_>>()[..] else { panic!("{scenario:?}") };
    assert_eq!(one_way.kind, FaultKind::OneWay);
    let times = (one_way.at, one_way.lasts);
    assert_eq!(times, (Duration::from_secs(5), Some(Duration::from_millis(1_500))));
    assert_eq!(one_way.to_string(), "isolate eu-west-1/follower --direction out --clients --for 1500ms");
    let change = LinkChange::Cut;
    let direction = Direction::Out;
    let traffic = Traffic::NodesAndClients;
    assert_eq!(one_way.action, Action::Links { change, direction, traffic });
    assert_eq!(sever.when, Some(Event::PrimaryMoves));
    assert_eq!(clock.action, Action::Node(NodeChange::Clock(ClockChange::Offset(-5_000))));
    assert_eq!(clock.targets.node, Some(NodeChoice::Number(2)));

    let [sessions, keys] = &scenario.workload_tables().collect::<Vec<_>>()[..] else { panic!("{scenario:?}") };
    assert_eq!((sessions.clients, sessions.reads), (Some(4), Some(ReadMode::Lease)));

    let plan = keys.to_workload(topology).unwrap();
    assert_eq!((plan.key_count, plan.region), (7, Some(1)));
    assert_eq!(plan.route, crate::workload::Route::Node(NodeChoice::Leader));
    assert_eq!(plan.readers.unwrap().clients, 2);
    assert_eq!(scenario.expectations[0].get_ref().verdict, ExpectedVerdict::False);

    let minimal = parse("title = \"t\"", PROCESSES).unwrap();
    assert_eq!((minimal.minutes(), minimal.topology.nodes()), (1.0, 3));
    assert_eq!(minimal.topology.regions().len(), 3);
    assert!(minimal.random.is_none() && minimal.faults().next().is_none());
}

/// Catches an invalid setting that is accepted, reported at the wrong line, or reported without the valid alternatives.
#[test]
fn invalid_settings_are_reported_with_their_line() {
    // Each row has the file's text from line 3 on, the line number of the error, and part of its message.
    for (lines, line, expected) in [
        ("colour = 1", 3, "unknown field `colour`, expected one of `title`"),
        ("[topology]\nregions = 4", 4, "must have 1 to 3 Regions"),
        ("[topology]\nregions = \"three\"", 4, "a number from 1 to 3, or a list of Region names"),
        ("[topology]\nrequest_quota_factor = 0.5", 4, "requires `request_quotas = true`"),
        ("[topology]\nregions = [\"us-east-1\", \"us-east-1\"]", 4, "listed twice"),
        ("[topology]\nregions = [\"nowhere\"]", 4, "\"nowhere\" is not a valid Region name"),
        ("[topology]\nnodes = 0", 4, "a Region must have 1 to 5 nodes"),
        ("[topology]\nnodes = 6", 4, "a Region must have 1 to 5 nodes"),
        ("[topology]\nsnapshot_every = 0", 4, "`snapshot_every` must be at least 1"),
        ("[random]\nkinds = []\nper_minute = 1", 4, "`kinds` must list at least one"),
        ("[random]\nkinds = \"most\"\nper_minute = 1", 4, "`kinds` must be \"all\" or a list of fault kinds"),
        (
            "[random]\nkinds = [\"ring\"]\nper_minute = 1",
            4,
            "fault ring: this fault requires 4 nodes per Region, but the topology has 3",
        ),
        ("[random]\nkinds = \"all\"\nper_minute = 0", 5, "greater than 0 and at most 600"),
        ("[[workload]]\nkind = \"dances\"", 3, "workload dances: unknown workload kind; the kinds are key-lifecycle, "),
        ("[[workload]]\nkind = \"sessions\"\nclients = 0", 3, "`clients` must be from 1 to 1000"),
        ("[[workload]]\nkind = \"lists\"\ntimeout = \"0s\"", 3, "`timeout` must be from 100ms to 7s"),
        ("[[workload]]\nkind = 'lists'\nfallback = 'eu-west-1'", 3, "use the kind key-uses or primary-moves"),
        ("[[workload]]\nkind = 'key-uses'\nfallback = 'eu-west-1'", 3, "`fallback` needs `region`"),
        ("[[workload]]\nkind = \"lists\"\nobjects = 0", 3, "`objects` must be from 1 to 1000"),
        ("[[workload]]\nkind = \"sessions\"\nobjects = 1", 3, "accepts neither `objects` nor `readers`"),
        ("[[workload]]\nkind = \"lists\"\nnode = 4", 3, "there is no node 4; each Region has nodes 1 to 3"),
        (
            "[[workload]]\nkind = \"lists\"\nregion = \"x\"",
            3,
            "there is no Region x; the topology has us-east-1, eu-west-1, us-west-2",
        ),
        ("[[workload]]\nkind = \"families\"\n[topology]\nregions = 1", 3, "the topology has only one Region"),
        ("[[expect]]\nchecker = \"c\"\nverdict = \"maybe\"", 5, "expected one of `true`, `false`, `unknown`"),
    ] {
        let error_text = parse_lines(lines).unwrap_err();
        assert!(error_text.starts_with(&format!("s.toml, line {line}: ")), "{lines}: {error_text}");
        assert!(error_text.contains(expected), "{lines}: {error_text}");
        assert!(error_text.contains("all-faults --print-scenario"), "{error_text}");
    }

    let error_text = parse("title = \"t\"\nminutes = 0", ExecutionMode::Simulation).unwrap_err();
    assert!(error_text.contains("line 2: "), "{error_text}");
    let error_text = parse("title = \"t\"\nminutes = 0.0", ExecutionMode::Simulation).unwrap_err();
    assert!(error_text.contains("line 2: `minutes` must be from 0.05 to 86400"), "{error_text}");
    let error_text = parse("about = \"\"", ExecutionMode::Simulation).unwrap_err();
    assert!(error_text.contains("missing field `title`"), "{error_text}");
    let missing = Scenario::load(Path::new("no/such.toml"), ExecutionMode::Simulation).unwrap_err();
    assert!(missing.to_string().contains("specify an existing file"), "{missing}");
}

/// Catches an invalid fault that is accepted, or reported without a line number.
#[test]
fn invalid_faults_are_rejected() {
    for (words, expected) in [
        ("meteor", "unknown fault kind \"meteor\"; the usual ones are kill, pause, cut, "),
        ("kill us-east-1/1 --for soon", "invalid value 'soon'"),
        ("kill us-east-1/1 --percent 3", "whose options are --for, --unsynced, --when, --when-in"),
        ("kill us-east-1/1 --for 55s", "make the fault end earlier"),
        ("kill us-east-1/1 --unsynced eaten", "kept, lost, torn"),
        ("stall us-east-1/any", "invalid value 'us-east-1/any'"),
        ("stall ap-south-1/1", "there is no Region ap-south-1"),
        ("pause us-east-1/1", "`stall`, which holds back all of the node's traffic"),
        ("repeat us-east-1/1", "--percent <PERCENT>"),
        ("repeat us-east-1/1 --percent 101", "1..=100"),
        ("clock-off us-east-1/1", "--by <DURATION>"),
        ("clock-off us-east-1/1 --by 5", "expected a clock offset"),
        ("clock-off us-east-1 --by 5s", "needs a node, such as us-east-1/leader"),
        ("clock-drift us-east-1/1 --by 5s", "add `--for DURATION`"),
        ("clock-rate us-east-1/1 --speed 1", "other than 1"),
        ("cut-client us-east-1/1 --client 4", "1..=3"),
        ("member-added us-east-1 --for 2s", "omit `for`"),
        ("member-added us-east-1/4", "name only the Region"),
        ("time-passes", "--by <DURATION>|--days <N>"),
        ("time-passes --by 1h --days 1", "cannot be used with"),
        ("time-passes --by -1h", "cannot go back"),
        ("time-passes --days 40000", "at most 100 years"),
        ("kill event-node", "add `--when EVENT`"),
        ("outage event-node --when vote-won", "invalid value 'event-node'"),
        ("cut us-east-1 event-region --when vote-won", "only the first target"),
    ] {
        let error_text = parse_fault(&format!("inject = '{words}'")).unwrap_err();
        assert!(error_text.contains("s.toml, line 3: fault "), "{words}: {error_text}");
        assert!(error_text.contains(expected), "{words}: {error_text}");
    }

    let single_node = "[topology]\nregions = 1\nnodes = 1\n[[fault]]\nat = '1s'\n";
    for (words, expected) in [
        ("cut-pair us-east-1/1", "this fault requires 2 nodes per Region, but the topology has 1"),
        ("stall us-east-1", "us-east-1 is the only Region"),
        ("repeat us-east-1/1 --percent 9", "the cluster has only one node"),
    ] {
        let error_text = parse_lines(&format!("{single_node}inject = '{words}'")).unwrap_err();
        assert!(error_text.contains(expected), "{words}: {error_text}");
    }
}

/// Catches a setting that is accepted in an execution mode where it can have no effect, and one that is rejected in a
/// mode that supports it.
#[test]
fn each_execution_mode_accepts_only_the_settings_that_it_supports() {
    // Each row has the tables, whether a simulation accepts them, and whether real processes do.
    for (rest, simulation, processes) in [
        ("[[fault]]\ninject = 'pause us-east-1/1'\nat = \"1s\"\nfor = \"1s\"", false, true),
        ("[[fault]]\ninject = 'clock-off us-east-1/1 --by 1s'\nat = \"1s\"", true, false),
        ("[[fault]]\ninject = 'cut event-region'\nat = \"1s\"\nfor = \"1s\"\nwhen = \"family-rotates\"", true, false),
        ("[topology]\nregions = [\"ap-south-1\"]", true, true),
        ("[[workload]]\nkind = \"sessions\"", true, true),
        ("[[workload]]\nkind = \"grants\"\nreads = \"local\"\nnode = \"leader\"", true, true),
    ] {
        let text = format!("title = \"t\"\n{rest}");
        assert_eq!(parse(&text, ExecutionMode::Simulation).is_ok(), simulation, "{rest}");
        assert_eq!(parse(&text, PROCESSES).is_ok(), processes, "{rest}");
    }

    // On real processes, faults that lose unsynced writes require `--power-loss`.
    for lossy_fault in [
        "kill us-east-1/1 --unsynced lost",
        "blackout us-east-1 --unsynced torn",
        "lost-writes us-east-1/1",
        "torn-writes us-east-1/1 --after-syncs 2",
    ] {
        let text = format!("title = \"t\"\n[[fault]]\ninject = '{lossy_fault}'\nat = \"1s\"\nfor = \"1s\"");
        assert!(parse(&text, ExecutionMode::Simulation).is_ok(), "{lossy_fault}");
        assert!(parse(&text, PROCESSES_WITH_POWER_LOSS).is_ok(), "{lossy_fault}");
        let error_text = parse(&text, PROCESSES).unwrap_err();
        assert!(error_text.contains("unsynced writes of a killed process"), "{error_text}");
        if cfg!(all(target_os = "linux", target_env = "gnu")) {
            assert!(error_text.contains("--power-loss LIBRARY"), "{error_text}");
        }
    }

    // `kinds = "all"` includes only the kinds that the mode and the topology support.
    let all = parse_lines("[random]\nkinds = \"all\"\nper_minute = 1").unwrap();
    let random = all.random.as_ref().unwrap();
    let kinds = |execution_mode| random.kinds(execution_mode, &all.topology);
    assert!(!kinds(ExecutionMode::Simulation).contains(&FaultKind::Pause));
    assert!(
        !kinds(ExecutionMode::Simulation).contains(&FaultKind::Ring),
        "`all` includes `ring`, although a Region has only three nodes"
    );
    assert!(kinds(PROCESSES).contains(&FaultKind::Pause));
    assert!(!kinds(PROCESSES).contains(&FaultKind::LostWrites));
    assert!(kinds(PROCESSES_WITH_POWER_LOSS).contains(&FaultKind::LostWrites));
}

/// Catches an event that `all-faults.toml` does not explain, and an error in that file.
#[test]
fn the_all_faults_example_explains_every_event() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-config/experiments/all-faults.toml");
    let scenario = Scenario::load(Path::new(file), ExecutionMode::Simulation).unwrap();
    assert!(!scenario.about.is_empty());
    let text = std::fs::read_to_string(file).unwrap();
    // The file explains a name in a comment line that starts with that name.
    let explained = |name: &str| {
        let line = format!("#   {name}");
        let is_end_of_word = |rest: &str| rest.starts_with([' ', '\n']);
        text.match_indices(&line).any(|(at, _)| is_end_of_word(&text[at + line.len()..]))
    };
    for event in Event::all() {
        assert!(explained(event.name()), "{event}");
    }
}

/// Catches an example experiment that is invalid both in a simulation and on real processes, for example because it
/// names an unknown checker.
#[test]
fn every_example_experiment_is_valid() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-config/experiments");
    let mut parsed_count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let file = entry.unwrap().path();
        let text = std::fs::read_to_string(&file).unwrap();
        let parse_for = |execution_mode| Scenario::parse(&file, &text, execution_mode);
        let scenario = match (parse_for(ExecutionMode::Simulation), parse_for(PROCESSES)) {
            (Ok(scenario), _) | (_, Ok(scenario)) => scenario,
            (Err(simulated), Err(processes)) => panic!("{simulated}; {processes}"),
        };
        assert!(!scenario.title.is_empty(), "{}", file.display());
        parsed_count += 1;
    }
    assert!(parsed_count > 12);
}

/// Catches an error that names only the effect of a character that the file's author cannot see.
#[test]
fn errors_name_an_invisible_character() {
    for (text, expected) in [
        ("title\u{a0}= 't'", "U+00A0"),
        ("title = 't'\n\u{200b}minutes = 1.0", "U+200B"),
        ("title = 't'\nscript = 'us-east-1 CreateKey\u{2060}'", "U+2060"),
    ] {
        let error_text = parse(text, ExecutionMode::Simulation).unwrap_err();
        assert!(error_text.contains(expected), "{error_text}");
    }
}

/// Catches a file that is rejected because an editor saved it with a byte order mark, CRLF line endings or UTF-16.
#[test]
fn common_text_encodings_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("s.toml");
    let text = "\u{feff}title = \"t\"\r\nminutes = 1.0\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [text.as_bytes().to_vec(), utf16] {
        std::fs::write(&file, bytes).unwrap();
        assert!(Scenario::load(&file, ExecutionMode::Simulation).is_ok());
    }
    std::fs::write(&file, b"title = \"t\"\nabout = \"caf\xe9\"\n").unwrap();
    let error = Scenario::load(&file, ExecutionMode::Simulation).err().unwrap();
    assert!(error.to_string().contains("line 2: the text is not UTF-8"), "{error}");
}

/// Catches invalid triggers, rates and timing that are accepted, or rejected without their cause.
#[test]
fn triggers_rates_and_timing_are_validated() {
    let random = "[random]\nkinds = \"all\"\nper_minute = 1\n";
    let fault = "[[fault]]\nat = \"1s\"\nfor = \"1s\"\n";
    let topology = "[topology]\n";
    for (table, settings, expected) in [
        (fault, "inject = 'kill event-node'\nwhen = 'x'", "the events are vote-won"),
        (fault, "inject = 'certificates-end us-east-1'\nwhen = 'vote-won'", "does not accept `when`"),
        (
            fault,
            "inject = 'kill event-node'\nwhen = 'primary-reserved'\n[topology]\nregions = 1",
            "requires two Regions",
        ),
        (fault, "inject = 'bandwidth 1MB us-east-1'", "bits per second"),
        (random, "events = []", "at least one event"),
        (random, "events_per_minute = 1", "requires `events`"),
        (random, "events = 'all'\nevents_per_minute = 0", "greater than 0"),
        (topology, "heartbeat = '1s'", "line 4: the heartbeat"),
        (topology, "election_timeout = '1ms'", "line 4: the election"),
    ] {
        let error = parse_lines(&format!("{table}{settings}")).unwrap_err();
        assert!(error.contains(expected), "{settings}: {error}");
    }
    let text = format!("title = 't'\n{random}events = ['vote-won']");
    assert!(parse(&text, PROCESSES).unwrap_err().contains("use `keyrum lab sim`"));
}

/// Catches a misspelled checker or a missing node that is noticed only after the run, or never.
#[test]
fn the_tables_are_checked_against_each_other() {
    let crash = |node: u64| format!("[[fault]]\ninject = 'kill us-east-1/{node}'\nat = '5s'\nfor = '1s'\n");
    let membership_change = |words: &str| format!("[[fault]]\nat = '1s'\ninject = '{words}'\n");
    let check = |tables: String| parse(&format!("title = 't'\n{tables}"), ExecutionMode::Simulation).map(drop);
    assert!(check(membership_change("member-added") + &crash(4)).is_ok());
    for (tables, cause) in [
        (crash(4), "has no node 4"),
        (membership_change("member-removed us-east-1/2") + &crash(2), "an earlier fault removes node 2"),
        ("[[expect]]\nchecker = 'linearisable'\nverdict = 'true'".to_owned(), "no checker \"linearisable\""),
        ("[[link]]\nbetween = ['us-east-1', 'sa-east-1']\nround_trip_ms = 1".to_owned(), "no Region sa-east-1"),
        ("[topology]\nseed = 'seed.yaml'".to_owned(), "cannot read the `seed` file"),
    ] {
        let error = check(tables).unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains(", line "), "{error}");
    }
}

/// Catches a fault that misses the place of its event, or that follows the event although it names its own target.
#[test]
fn an_event_supplies_the_targets_that_are_left_to_it() {
    let names = ["us-east-1/1", "us-east-1/2", "eu-west-1/1", "eu-west-1/2", "eu-west-1/3"];
    let nodes = names.map(|name| name.parse().unwrap());

    // Each row has the words, and the fault that they become at an event on eu-west-1/2.
    for (words, kind, expected) in [
        ("kill event-node", "crash", "kill eu-west-1/2"),
        ("kill event-region", "blackout", "kill eu-west-1"),
        ("kill event-region/follower2", "crash", "kill eu-west-1/3"),
        ("kill eu-west-1/event-node", "crash", "kill eu-west-1/2"),
        ("kill us-east-1/event-node", "crash", "kill us-east-1/1"),
        ("cut event-region us-east-1", "sever", "cut eu-west-1 us-east-1"),
        ("cut event-node us-east-1", "cut-courier", "cut eu-west-1/2 us-east-1"),
        ("answer reset --region event-region", "answer", "answer reset --region eu-west-1"),
        ("kill", "crash", "kill eu-west-1/2"),
        ("cut --direction in", "sever", "cut eu-west-1 --direction in"),
        ("outage", "outage", "outage eu-west-1"),
        ("isolate", "isolate", "isolate eu-west-1/2"),
        ("cut-pair", "cut-pair", "cut-pair eu-west-1/2 eu-west-1/3"),
        ("blackout", "blackout", "blackout eu-west-1"),
        ("crash", "crash", "kill eu-west-1/2"),
        ("slow --latency 5ms", "slow", "delay 5ms eu-west-1/2"),
    ] {
        let scenario = parse_fault(&format!("inject = '{words}'\nwhen = 'vote-won'")).unwrap();
        let mut fault = scenario.plan(1, ExecutionMode::Simulation, Duration::MAX).remove(0);
        fault.targets.follow_event(&"eu-west-1".parse().unwrap(), Some(2));
        let fault = fault.resolve_nodes(&nodes, |_| Some(1)).unwrap();
        assert_eq!((fault.kind.name(), fault.to_string().replace(" --when vote-won", "")), (kind, expected.to_owned()));
    }
}

/// Catches words that mean one fault in a script, and another one in `inject` or with an option.
#[test]
fn the_same_words_mean_the_same_fault() {
    let meaning = |text: &str, origin| {
        let words = Vec::from_iter(text.split(' ').map(str::to_owned));
        let fault = FaultPlan::parse(&words, origin).unwrap();
        (fault.kind, fault.targets, fault.action, fault.is_rule)
    };

    for words in ["outage us-east-1", "cut us-east-1"] {
        let in_script = meaning(words, Origin::Script);
        assert_eq!(in_script, meaning(words, Origin::Listed));
        assert_eq!(in_script, meaning(&format!("{words} --for 1s"), Origin::Script));
    }
}

/// Catches an example that a table rejects, and a table with `inject` whose mistake is ignored.
#[test]
fn a_table_takes_the_words_of_the_command_line() {
    for row in fault_modes::rows() {
        let parsed = parse_fault(&format!("inject = '{}'\n[topology]\nnodes = 4", row.words));
        assert_eq!(parsed.is_ok(), row.lab_error(ExecutionMode::Simulation).is_none(), "{}: {parsed:?}", row.words);
    }

    for (table, cause) in [
        ("", "missing field `inject`"),
        ("inject = ''", "expected a fault"),
        ("kind = 'slow-disk'\nnode = 1", "line 5: a [[fault]] table has no `kind`"),
        ("kind = 'slow-disk'\nnode = 1", "as in inject = \"slow-disk 50ms us-east-1/follower\""),
        ("inject = 'lag'\nregion = 'eu-west-1'", "unknown field `region`"),
        ("inject = 'lag --for 1s'\nfor = '2s'", "multiple times"),
        ("inject = 'cut us-east-1/1 eu-west-1/4'", "no node 4"),
        ("inject = 'cut us-east-1/1 for=1s'", "unexpected `for=1s`"),
    ] {
        let error = parse_fault(table).unwrap_err();
        assert!(error.contains(cause), "{table}: {error}");
    }
}

/// Catches a script's line that is rejected without the fault's usage.
#[test]
fn an_invalid_line_gets_its_usage() {
    for words in ["read-fails", "read-fails us-east-1", "hold us-east-1"] {
        let error = parse_lines(&format!("script = 'fault {words}'")).unwrap_err();
        assert!(error.contains("; write `"), "{words}: {error}");
    }
}

/// Catches a mistake in a script that is answered with an example without a script.
#[test]
fn a_scripts_error_points_to_its_reference() {
    let error = parse_lines("script = 'restore $undefined'").unwrap_err();
    assert!(error.contains("docs/reference/script.md") && !error.contains("all-faults"), "{error}");
}
