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
        kind = "one-way"
        at = "5s"
        for = "1500ms"
        node = "follower"
        region = "eu-west-1"
        direction = "out"
        clients = true
        [[fault]]
        kind = "sever"
        at = "6s"
        for = "3s"
        when = "primary-moves"
        to = "eu-west-1"
        [[fault]]
        kind = "clock-off"
        at = "7s"
        for = "1s"
        by = "-5s"
        node = 2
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
    assert_eq!(one_way.to_string(), "one-way eu-west-1/follower direction=out clients=true for=1500ms");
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
    for (settings, expected) in [
        ("kind = \"meteor\"", "unknown fault kind \"meteor\"; the usual ones are kill, pause, cut, "),
        ("kind = \"crash\"", "fault crash: this fault requires `for`"),
        ("kind = \"crash\"\nfor = \"soon\"", "\"soon\" is not a valid duration; use a value such as 500ms, 10s or 2m"),
        (
            "kind = \"crash\"\nfor = \"2s\"\npercent = 3",
            "fault crash: this fault does not accept `percent`; its settings are kind, at, region, for, node, unsynced",
        ),
        ("kind = \"crash\"\nfor = \"55s\"", "make the fault end earlier"),
        ("kind = \"crash\"\nfor = \"2s\"\nnode = \"any\"", "\"leader\", \"follower\" or a node number"),
        ("kind = \"crash\"\nfor = \"2s\"\nnode = 0", "nodes are numbered from 1"),
        ("kind = \"crash\"\nfor = \"2s\"\nregion = \"x\"", "there is no Region x"),
        ("kind = \"crash\"\nfor = \"2s\"\nunsynced = \"eaten\"", "expected one of `kept`, `lost`, `torn`"),
        ("kind = \"pause\"\nfor = \"2s\"", "`stall`, which holds back all of the node's traffic"),
        ("kind = \"one-way\"\nfor = \"2s\"", "this fault requires `direction` to be \"in\" or \"out\""),
        ("kind = \"ring\"\nfor = \"2s\"", "this fault requires 4 nodes"),
        ("kind = \"lose\"\nfor = \"2s\"", "this fault requires `percent`"),
        ("kind = \"lose\"\nfor = \"2s\"\npercent = 101", "`percent` must be from 1 to 100"),
        ("kind = \"lose\"\nfor = \"2s\"\npercent = 9\nnode = 1\nbetween_regions = true", "set only one of them"),
        ("kind = \"slow\"\nfor = \"2s\"", "this fault requires `latency`"),
        ("kind = \"clock-off\"\nfor = \"2s\"", "this fault requires `by`"),
        ("kind = \"clock-off\"\nfor = \"2s\"\nby = \"5\"", "\"5\" is not a valid clock offset"),
        ("kind = \"cut-client\"\nfor = \"2s\"\nclient = 4", "`client` must be from 1 to 3"),
        ("kind = \"cut-courier\"\nfor = \"2s\"", "this fault requires `to`, the destination Region"),
        ("kind = \"sever\"\nfor = \"2s\"\nto = \"us-east-1\"", "us-east-1 cannot be partitioned from itself"),
        ("kind = \"member-added\"\nfor = \"2s\"", "this fault does not accept `for`"),
        ("kind = \"time-passes\"", "exactly one of `by` and `days`"),
        ("kind = \"time-passes\"\nby = \"1h\"\ndays = 1", "exactly one of `by` and `days`"),
    ] {
        let error_text = parse_fault(settings).unwrap_err();
        assert!(error_text.contains("s.toml, line "), "{settings}: {error_text}");
        assert!(error_text.contains(expected), "{settings}: {error_text}");
    }

    let single_node = "[topology]\nregions = 1\nnodes = 1\n[[fault]]\nat = \"1s\"\nfor = \"1s\"\n";
    for (settings, expected) in [
        ("kind = \"isolate\"", "this fault requires 2 nodes per Region, but the topology has 1"),
        ("kind = \"sever\"", "requires two Regions, but the topology has only one"),
        ("kind = \"repeat\"\npercent = 9", "affects links between nodes, but the topology has only one node"),
    ] {
        let error_text = parse_lines(&format!("{single_node}{settings}")).unwrap_err();
        assert!(error_text.contains(expected), "{settings}: {error_text}");
    }
}

/// Catches a setting that is accepted in an execution mode where it can have no effect, and one that is rejected in a
/// mode that supports it.
#[test]
fn each_execution_mode_accepts_only_the_settings_that_it_supports() {
    // Each row has the tables, whether a simulation accepts them, and whether real processes do.
    for (rest, simulation, processes) in [
        ("[[fault]]\nkind = \"pause\"\nat = \"1s\"\nfor = \"1s\"", false, true),
        ("[[fault]]\nkind = \"clock-off\"\nat = \"1s\"\nfor = \"1s\"\nby = \"1s\"", true, false),
        ("[[fault]]\nkind = \"sever\"\nat = \"1s\"\nfor = \"1s\"\nwhen = \"family-rotates\"", true, false),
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
        "kind = \"crash\"\nunsynced = \"lost\"",
        "kind = \"blackout\"\nunsynced = \"torn\"",
        "kind = \"lost-writes\"",
        "kind = \"torn-writes\"\nafter_syncs = 2",
    ] {
        let text = format!("title = \"t\"\n[[fault]]\n{lossy_fault}\nat = \"1s\"\nfor = \"1s\"");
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
        (fault, "kind = 'crash'\nwhen = 'x'", "the events are vote-won"),
        (fault, "kind = 'certificates-end'\nwhen = 'vote-won'", "does not accept `when`"),
        (fault, "kind = 'crash'\nwhen = 'primary-reserved'\n[topology]\nregions = 1", "requires two Regions"),
        (fault, "kind = 'bandwidth'", "requires `rate`"),
        (fault, "kind = 'bandwidth'\nrate = '1MB'", "bits per second"),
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
    let crash = |node: u64| format!("[[fault]]\nkind = 'crash'\nnode = {node}\nat = '5s'\nfor = '1s'\n");
    let membership_change = |kind: &str| format!("[[fault]]\nat = '1s'\nkind = {kind}\n");
    let check = |tables: String| parse(&format!("title = 't'\n{tables}"), ExecutionMode::Simulation).map(drop);
    assert!(check(membership_change("'member-added'") + &crash(4)).is_ok());
    for (tables, cause) in [
        (crash(4), "has no node 4"),
        (membership_change("'member-removed'\nnode = 2") + &crash(2), "an earlier fault removes node 2"),
        ("[[expect]]\nchecker = 'linearisable'\nverdict = 'true'".to_owned(), "no checker \"linearisable\""),
        ("[[link]]\nbetween = ['us-east-1', 'sa-east-1']\nround_trip_ms = 1".to_owned(), "no Region sa-east-1"),
        ("[topology]\nseed = 'seed.yaml'".to_owned(), "cannot read the `seed` file"),
    ] {
        let error = check(tables).unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains(", line "), "{error}");
    }
}

/// Catches a fault whose words and whose table with `kind` have different effects.
#[test]
fn words_and_tables_have_the_same_effects() {
    let names = ["us-east-1/1", "us-east-1/2", "us-east-1/3", "eu-west-1/1"];
    let nodes = names.map(|name| name.parse().unwrap());
    let effects = |fields: &str| {
        let text = format!("title = 't'\nfault = [{{ at = '1s', for = '1s', {fields} }}]");
        let scenario = parse(&text, ExecutionMode::Simulation).unwrap();
        let fault = scenario.faults().next().unwrap().resolve_nodes(&nodes, |_| Some(1)).unwrap();
        format!("{} {:?}", fault.kind, fault.effects(&nodes, 7).unwrap())
    };

    for (words, table) in [
        ("cut us-east-1/follower", "kind = 'isolate', node = 2"),
        ("cut eu-west-1 us-east-1/2 --direction in", "kind = 'cut', node = 2, to = 'eu-west-1', direction = 'out'"),
        ("cut us-east-1 --shape minority", "kind = 'minority'"),
        ("delay 5ms us-east-1", "kind = 'distant', latency = '5ms'"),
        ("lose 5% us-east-1/2", "kind = 'lose', node = 2, percent = 5"),
        ("answer reset Sign --region us-east-1", "kind = 'answer', answer = 'reset', operations = ['Sign']"),
        ("slow-disk 5ms us-east-1/2", "kind = 'slow-disk', node = 2, latency = '5ms'"),
        ("kill us-east-1/2 --unsynced=torn", "kind = 'crash', node = 2, unsynced = 'torn'"),
        ("store-forgets", "kind = 'store-forgets'"),
        ("clock-off us-east-1/2 --by -5s", "kind = 'clock-off', node = 2, by = '-5s'"),
    ] {
        assert_eq!(effects(&format!("inject = '{words}'")), effects(table));
    }
}

/// Catches words that mean one fault in a script, and another one in `inject` or with an option.
#[test]
fn the_same_words_mean_the_same_fault() {
    let meaning = |text: &str, origin| {
        let words = Vec::from_iter(text.split(' ').map(str::to_owned));
        let fault = ParsedFault::from_words(&words, origin).unwrap().plan;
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
        ("kind = 'cut us-east-1/1'", "inject = "),
        ("inject = 'hold'\nkind = 'cut'", "only `at`"),
        ("inject = 'lag'\nregion = 'eu-west-1'", "only `at`"),
        ("inject = 'lag --for 1s'\nfor = '2s'", "multiple times"),
        ("inject = 'kill us-east-1'", "blackout"),
        ("inject = 'cut us-east-1/1 eu-west-1/4'", "no node 4"),
        ("inject = 'cut us-east-1/1 for=1s'", "unexpected `for=1s`"),
    ] {
        let error = parse_fault(table).unwrap_err();
        assert!(error.contains(cause), "{table}: {error}");
    }
}

/// Catches a script's line that fits neither the command line nor a table, and is passed between the two forever.
#[test]
fn a_line_that_fits_no_syntax_is_rejected() {
    for words in ["read-fails", "read-fails us-east-1", "hold us-east-1"] {
        let error = parse_lines(&format!("script = 'fault {words}'")).unwrap_err();
        assert!(error.contains("; write `"), "{words}: {error}");
    }
}
