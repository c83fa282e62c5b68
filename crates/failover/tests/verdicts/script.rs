//! The language of the transcripts. Its lines build the states of three Regions, and check them.
//!
//! | Line | Options | Effect |
//! |---|---|---|
//! | `key KEY` | `origin`, `spec`, `usage` | Creates a key with the default policy |
//! | `managed KEY ALIAS` | | Creates an AWS managed key |
//! | `replicate KEY REGION` | | Creates a replica with the default policy |
//! | `import KEY` | | Imports material |
//! | `set KEY` | `alias`, `tags`, `enabled` | Changes a key's settings |
//! | `policy KEY PRINCIPAL STATEMENT` | | Adds to a key policy |
//! | `grant KEY PRINCIPAL OPERATIONS` | `subset`, `equals`, `source`, `retiring` | Creates a grant |
//! | `role NAME` | `attach`, `trust` | Creates a role, with AWS managed policies, that anyone or only some services may assume |
//! | `inline NAME STATEMENT`, `boundary NAME STATEMENT` | | Adds to a role's policy or permissions boundary |
//! | `organization` | `unit=unknown`, `other-unit=unknown`, `manager` | Creates one with the account in `ou-a`, and 444455556666 in the root `r-a` |
//! | `scp NAME TARGET STATEMENT`, `rcp NAME TARGET STATEMENT` | | Attaches a control policy |
//! | `member ACCOUNT ORGANIZATION` | | Declares an account with an organization's ID or path |
//! | `call KEY PRINCIPAL OPERATION` | `context`, `via`, `session-policy` | Records a successful call |
//! | `used KEY` | | Records a call of the root user, so that the key needs no loaded user |
//! | `note TYPE NAME KIND` | `keys`, `region`, `principal` | Stores a `Note` with a `Gap`, by their JSON names |
//! | `unknown NAME KIND VALUE` | The same, `alias`, `grantee`, `operations` | Stores the gap of a value that a plan does not know |
//! | `lock KEY` | | Gives a key a policy that allows no use, as the loader does for an unknown one |
//! | `listed ROLE POLICY` | | Stores a note that only the role's own attributes list a policy |
//! | `detached PRINCIPAL STATEMENT` | | Stores a note with the policy of an undefined principal |
//! | `copy NAME KEY REGION KEY` | | Stores the note of 2.0.0 that data is copied from us-east-1 to a Region, under the second key |
//! | `consumer`, `link`, `resource-policy` | | See `consumers` |
//! | `down REGION` | | Makes a Region unreachable |
//! | `check` | The command's flags, and `accept-policy` for `--accept-gap role/ROLE/POLICY` | Prints the result of losing us-east-1, or each Region with `lose=each` |
//! | `print` | The same | Prints the text of that check, as the command does |
//! | `lists` | The same, and `why-key=SELECTOR:REASON` and so on | Prints what was judged, accepted and not seen |
//!
//! A `STATEMENT` is `Allow` or `Deny` and a list of operations or full actions, with the options `resource` and `if=OPERATOR,KEY,VALUE`.
//! The option `in` lists a line's Regions. By default, an identity is in all of them, and anything else is in
//! us-east-1.

use std::collections::BTreeMap;

use keyrum_authz::{ControlKind, default_policy, managed_key_policy, regional_service_name};
use keyrum_failover::{
    Cluster, DataCopy, DetachedPolicy, Flag, Gap, GapCause, ListedPolicies, Note, RecordedCalls, Report, Request,
    UnknownValue, Unreachable, check,
};
use keyrum_server::decision::CallDecision;
use keyrum_state::command::{self, SeedKeySettings, SeededGrant};
use keyrum_state::{
    Account, Caller, Command, ControlPolicy, FEATURE_LEVEL_SUPPORTED, GrantConstraints, GrantPrincipal, GrantTerms,
    IamSettings, Identity, IdentityName, ImportTerms, MaterialVersion, Message, Organization, Role,
    SESSION_SECONDS_MIN, State, StoredPolicy, apply_command,
};
use keyrum_types::{
    AliasName, GrantId, GrantOperation, KeySpec, KeyUsage, ManagedService, MaterialId, Origin, Region, SealedMaterial,
    UnixMillis, key_arn,
};
use serde_json::{Value, json};

use crate::consumers::{add_link, add_to_policy, consumer_named, new_consumer};
use crate::line::{Line, REGIONS, abbreviate, account, expand, parse};
use crate::output::{lists_text, report_text};

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);
const EMPTY_POLICY: &str = r#"{"Version":"2012-10-17","Statement":[]}"#;

pub(crate) struct Script {
    cluster: Cluster,
}

impl Script {
    pub(crate) fn new() -> Self {
        let regions = Vec::from(REGIONS.map(parse::<Region>));
        let mut states = Vec::from_iter(regions.iter().cloned().map(State::new));
        for state in &mut states {
            apply(state, command::RaiseFeatureLevel { level: FEATURE_LEVEL_SUPPORTED });
        }
        let calls = RecordedCalls::default();
        let (unreachable, gaps, client_context) = Default::default();
        Self { cluster: Cluster { regions, states, unreachable, calls, gaps, client_context, now: NOW } }
    }

    /// Runs a line in each of its Regions, and returns its output.
    pub(crate) fn run(&mut self, text: &str) -> String {
        let mut line = Line::new(text);
        let verb = line.word();
        let regions = match line.option("in") {
            Some(regions) => regions.split(',').collect(),
            None if matches!(verb, "role" | "inline" | "boundary" | "organization" | "scp" | "rcp" | "member") => {
                REGIONS.to_vec()
            }
            None => vec![REGIONS[0]],
        };

        let mut output = String::new();
        for region in regions {
            let mut line = line.clone();
            match verb {
                "reset" => *self = Self::new(),
                "check" => output += &self.check(&mut line, report_text),
                // An empty line would end the block.
                "print" => output += &self.check(&mut line, |report| report.text.replace("\n\n", "\n")),
                "lists" => output += &self.check(&mut line, lists_text),
                "call" => self.record_call(&parse(region), &mut line),
                "used" => {
                    let call = format!("{} arn:aws:iam::{}:root Decrypt", line.word(), account());
                    self.record_call(&parse(region), &mut Line::new(&call));
                }
                "down" => self.take_down(parse(line.word())),
                _ => change(self.state(&parse(region)), verb, &mut line),
            }
            line.finish();
            self.deliver_messages();
        }
        output
    }

    fn state(&mut self, region: &Region) -> &mut State {
        self.cluster.states.iter_mut().find(|state| state.region() == region).expect("an unknown or down Region")
    }

    fn next_delivery(&self) -> Option<(Region, command::Deliver)> {
        let states = &self.cluster.states;
        let mut channels = states.iter().flat_map(|sender| states.iter().map(move |to| (sender, to.region())));
        channels.find_map(|(sender, to)| {
            let (number, message) = sender.outbox(to).next()?;
            let messages = vec![(number, Message::clone(message))];
            let after = sender.channel(to).delivered;
            Some((to.clone(), command::Deliver { from: sender.region().clone(), after, messages }))
        })
    }

    fn deliver_messages(&mut self) {
        while let Some((to, delivery)) = self.next_delivery() {
            apply(self.state(&to), delivery.clone());
            apply(self.state(&delivery.from), command::Delivered { to, through: delivery.messages[0].0 });
        }
    }

    fn take_down(&mut self, region: Region) {
        self.cluster.states.retain(|state| *state.region() != region);
        self.cluster.unreachable.push(Unreachable { region, error: "it is down".to_owned() });
    }

    fn record_call(&mut self, region: &Region, line: &mut Line<'_>) {
        let decision = CallDecision {
            key_arn: Some(key_arn(region, account(), line.key().id)),
            principal: expand(line.word()),
            via_service: line.option("via").map(|service| format!("{service}.{region}.amazonaws.com")),
            has_session_policy: line.option("session-policy").is_some_and(parse),
            ..CallDecision::default()
        };
        self.cluster.calls.add(line.word(), None, line.pairs("context").unwrap_or_default(), &decision);
    }

    fn check(&self, line: &mut Line<'_>, format: fn(&Report) -> String) -> String {
        let lose = line.option("lose").unwrap_or(REGIONS[0]);
        // The name of an inline policy starts like a role's, but is no ARN.
        let policies =
            Vec::from_iter(line.option("accept-policy").into_iter().flat_map(|it| it.split(',')).map(str::to_owned));
        let request = Request {
            lose: (lose != "each").then(|| parse(lose)),
            to: line.option("to").map(parse),
            keys: line.list("key"),
            principals: line.list("principal"),
            operations: line.list("operation"),
            accept_keys: line.list("accept-key"),
            accept_aliases: line.list("accept-alias"),
            accept_principals: line.list("accept-principal"),
            accept_gaps: [line.list("accept-gap"), policies].concat(),
            defer_unknown: line.option("defer-unknown").is_some_and(parse),
            standby: line.pairs("standby").unwrap_or_default(),
            client_context: line.list("client-context").iter().map(|text| parse(text)).collect(),
            reasons: reasons(line),
            no_project: false,
        };
        abbreviate(match check(&self.cluster, &request) {
            Ok(report) => format(&report),
            Err(error) => format!("error: {error}\n"),
        })
    }
}

/// Returns the reasons of the options `why-key`, `why-alias`, `why-principal` and `why-gap`.
fn reasons(line: &mut Line<'_>) -> BTreeMap<Flag, BTreeMap<String, String>> {
    let options = [
        (Flag::Key, "why-key"),
        (Flag::Alias, "why-alias"),
        (Flag::Principal, "why-principal"),
        (Flag::Gap, "why-gap"),
    ];
    options.into_iter().filter_map(|(flag, option)| Some((flag, line.pairs(option)?))).collect()
}

fn apply(state: &mut State, command: impl Into<Command>) {
    apply_command(state, None, NOW, &command.into()).unwrap();
}

fn apply_as_root(state: &mut State, command: impl Into<Command>) {
    let root = Caller::root(state.region(), account());
    apply_command(state, Some(&root), NOW, &command.into()).unwrap();
}

fn change(state: &mut State, verb: &str, line: &mut Line<'_>) {
    match verb {
        "key" => apply(state, new_key(line)),
        "managed" => create_managed_key(state, line),
        "replicate" => apply_as_root(state, new_replica(line)),
        "import" => {
            let terms = ImportTerms::default();
            apply_as_root(state, command::ImportKeyMaterial { key: line.key(), material: material(), terms });
        }
        "set" => apply(
            state,
            SeedKeySettings {
                aliases: line.list("alias").iter().map(|name| AliasName::new(name).unwrap()).collect(),
                tags: line.pairs("tags"),
                is_enabled: line.option("enabled").map(parse),
                ..unchanged_settings(line)
            },
        ),
        "policy" => extend_key_policy(state, line),
        "grant" => create_grant(state, line),
        "role" => state.suppose_identity(Identity::Role(new_role(line))),
        "inline" => {
            extend_role(state, line, |role| role.policies.entry("keys".to_owned()).or_insert(EMPTY_POLICY.into()))
        }
        "boundary" => extend_role(state, line, |role| role.boundary.get_or_insert(EMPTY_POLICY.into())),
        "organization" => state.suppose_identity(Identity::Organization(new_organization(line))),
        "scp" => attach_control_policy(state, line, ControlKind::Service),
        "rcp" => attach_control_policy(state, line, ControlKind::Resource),
        "member" => state.suppose_identity(Identity::Account(Account {
            account: parse(line.word()),
            alias: None,
            access_keys: Vec::new(),
            created: NOW,
            organization: Some(line.word().to_owned()),
        })),
        "note" => {
            let variant = line.word();
            store_note(state, serde_json::from_value(json!({ variant: gap(line) })).unwrap());
        }
        "unknown" => {
            let gap = gap(line);
            let value = match line.word() {
                "grant" => UnknownValue::Grant {
                    grantee: line.option("grantee").map(expand),
                    operations: line.list("operations"),
                },
                "alias" => UnknownValue::Alias(line.option("alias").map(str::to_owned)),
                name => serde_json::from_value(name.into()).unwrap(),
            };
            store_note(state, Note::Gap(Gap { cause: GapCause::KnownAfterApply, value: Some(value), ..gap }));
        }
        "lock" => {
            let policy = default_policy(state.region(), account()).replace("kms:*", "kms:PutKeyPolicy");
            apply(state, SeedKeySettings { policy: Some(policy), ..unchanged_settings(line) });
        }
        "listed" => {
            let listed = ListedPolicies { role: expand(line.word()), policies: vec![line.word().to_owned()] };
            store_note(state, Note::ListedPolicies(listed));
        }
        "copy" => {
            let copy = DataCopy {
                resource: line.word().to_owned(),
                region: Some(state.region().clone()),
                key: Some(expand(line.word())),
                target_region: Some(parse(line.word())),
                target_key: expand(line.word()),
                source: None,
            };
            store_note(state, Note::DataCopy(copy));
        }
        "consumer" => store_note(state, new_consumer(line)),
        "link" => edit_notes(state, |notes| add_link(consumer_named(notes, line.word()), line)),
        "resource-policy" => edit_notes(state, |notes| {
            add_to_policy(consumer_named(notes, line.word()), statement_with_principal(line));
        }),
        "detached" => {
            let holder = expand(line.word());
            let document = Some(with_statement(EMPTY_POLICY, statement(line)));
            let policy = DetachedPolicy { holder, name: "detached".to_owned(), document, source: None };
            store_note(state, Note::DetachedPolicy(policy));
        }
        _ => panic!("no line starts with {verb}"),
    }
}

fn material() -> MaterialVersion {
    MaterialVersion { id: MaterialId([1; 32]), sealed: SealedMaterial([1_u8; 8].into()) }
}

fn new_key(line: &mut Line<'_>) -> command::SeedKey {
    let origin = Origin::from_name(line.option("origin").unwrap_or("AWS_KMS")).unwrap();
    command::SeedKey {
        key: line.key(),
        spec: KeySpec::from_name(line.option("spec").unwrap_or("SYMMETRIC_DEFAULT")).unwrap(),
        usage: KeyUsage::from_name(line.option("usage").unwrap_or("ENCRYPT_DECRYPT")).unwrap(),
        origin,
        description: String::new(),
        policy: None,
        tags: Vec::new(),
        materials: if origin == Origin::External { Vec::new() } else { vec![material()] },
        rotation: None,
    }
}

fn new_replica(line: &mut Line<'_>) -> command::ReplicateKey {
    command::ReplicateKey {
        key: line.key(),
        region: parse(line.word()),
        description: String::new(),
        policy: None,
        bypass_lockout_check: false,
        tags: Vec::new(),
    }
}

fn create_managed_key(state: &mut State, line: &mut Line<'_>) {
    let key = line.key().id;
    let alias = AliasName::new(line.word()).unwrap();
    let service = ManagedService::from_alias(&alias).unwrap();
    let policy = managed_key_policy(state.region(), account(), &alias, service);
    let description = service.description();
    apply_as_root(state, command::CreateManagedKey { alias, key, description, policy, material: material() });
}

fn unchanged_settings(line: &mut Line<'_>) -> SeedKeySettings {
    let is_deployed = true;
    SeedKeySettings::unchanged(line.key(), is_deployed)
}

fn is_service(principal: &str) -> bool {
    principal.ends_with(".amazonaws.com")
}

fn statement(line: &mut Line<'_>) -> Value {
    let effect = line.word();
    let action = |name: &str| if name.contains(':') { name.to_owned() } else { format!("kms:{name}") };
    let actions = Vec::from_iter(line.word().split(',').map(action));
    let resources = Vec::from_iter(line.option("resource").unwrap_or("*").split(',').map(expand));

    let mut statement = json!({ "Effect": effect, "Action": actions, "Resource": resources });
    while let Some(condition) = line.option("if") {
        let parts = Vec::from_iter(condition.split(',').map(expand));
        statement["Condition"][&parts[0]][&parts[1]] = json!(parts[2..]);
    }
    statement
}

fn with_statement(policy: &str, statement: Value) -> String {
    let mut policy: Value = parse(policy);
    policy["Statement"].as_array_mut().unwrap().push(statement);
    policy.to_string()
}

fn statement_with_principal(line: &mut Line<'_>) -> Value {
    let principal = expand(line.word());
    let kind = if is_service(&principal) { "Service" } else { "AWS" };
    let mut statement = statement(line);
    statement["Principal"] = json!({ kind: principal });
    statement
}

fn extend_key_policy(state: &mut State, line: &mut Line<'_>) {
    let settings = unchanged_settings(line);
    let statement = statement_with_principal(line);

    let default = default_policy(state.region(), account());
    let current = state.key(settings.key).unwrap().policy.as_ref().map_or(default.as_str(), StoredPolicy::text);
    let policy = Some(with_statement(current, statement));
    apply(state, SeedKeySettings { policy, ..settings });
}

fn create_grant(state: &mut State, line: &mut Line<'_>) {
    let settings = unchanged_settings(line);
    let number = state.grants_on(settings.key, None).count() as u8 + 1;
    let terms = GrantTerms {
        name: Some(format!("G{number}")),
        grantee: match line.word() {
            name if is_service(name) => GrantPrincipal::Service(regional_service_name(state.region(), name)),
            name => GrantPrincipal::Aws(expand(name)),
        },
        retiring: line
            .option("retiring")
            .map(|name| GrantPrincipal::Service(regional_service_name(state.region(), name))),
        operations: line.word().split(',').map(|name| GrantOperation::from_name(name).expect(name)).collect(),
        constraints: GrantConstraints {
            context_equals: line.pairs("equals"),
            context_subset: line.pairs("subset"),
            source_arn: line.option("source").map(expand),
        },
    };

    let grants = vec![SeededGrant { id: GrantId([number; 32]), issuer: account(), terms }];
    apply(state, SeedKeySettings { grants, ..settings });
}

fn new_role(line: &mut Line<'_>) -> Role {
    let name = line.word();
    let attached = line.list("attach").iter().map(|policy| format!("arn:aws:iam::aws:policy/{policy}")).collect();
    let services = line.list("trust");
    let trusted = if services.is_empty() { json!({ "AWS": "*" }) } else { json!({ "Service": services }) };
    let trust = json!({ "Statement": { "Effect": "Allow", "Principal": trusted, "Action": "sts:AssumeRole" } });
    Role {
        account: account(),
        path: "/".to_owned(),
        name: name.to_owned(),
        id: format!("AROA{:A<17}", name.replace('-', "").to_uppercase()),
        created: NOW,
        tags: BTreeMap::new(),
        trust: trust.to_string().into(),
        policies: BTreeMap::new(),
        boundary: None,
        session_seconds_max: SESSION_SECONDS_MIN,
        iam: IamSettings { attached, ..IamSettings::default() },
    }
}

fn extend_role(state: &mut State, line: &mut Line<'_>, policy_of: fn(&mut Role) -> &mut StoredPolicy) {
    let name = IdentityName::Role(account(), line.word().to_owned());
    let Some(Identity::Role(mut role)) = state.identity(&name).map(|stored| stored.identity.clone()) else {
        panic!("{name} is not in {}", state.region());
    };

    let policy = policy_of(&mut role);
    *policy = with_statement(policy.text(), statement(line)).into();
    state.suppose_identity(Identity::Role(role));
}

fn new_organization(line: &mut Line<'_>) -> Organization {
    let management_account = parse(line.option("manager").unwrap_or("999988887777"));
    let other_units = (line.option("other-unit") != Some("unknown")).then(Vec::new);
    let units = match line.option("unit").unwrap_or("known") {
        "known" => Some(vec!["ou-a".to_owned()]),
        "unknown" => None,
        other => panic!("no unit is {other}"),
    };
    let member = line.option("member").map_or_else(account, parse);
    Organization {
        id: "o-a".to_owned(),
        root: "r-a".to_owned(),
        management_account,
        members: [(member, units), (parse("444455556666"), other_units), (management_account, None)].into(),
        policies: Vec::new(),
        attachments: BTreeMap::new(),
        restricted_targets: [].into(),
    }
}

fn attach_control_policy(state: &mut State, line: &mut Line<'_>, kind: ControlKind) {
    let name = line.word().to_owned();
    let target = line.word().to_owned();
    let mut statement = statement(line);
    if kind == ControlKind::Resource {
        statement["Principal"] = json!("*");
    }

    let arn = format!("arn:aws:organizations::999988887777:policy/{name}");
    let document = with_statement(EMPTY_POLICY, statement).into();
    let mut organization = state.organization().expect("there is no organization").clone();
    organization.add_policy(ControlPolicy { kind, name, arn, document }, [target]);
    organization.restrict_targets(&[].into());
    state.suppose_identity(Identity::Organization(organization));
}

fn gap(line: &mut Line<'_>) -> Gap {
    let name = expand(line.word());
    let kind = serde_json::from_value(line.word().into()).unwrap();
    Gap {
        keys: line.list("keys"),
        region: line.option("region").map(parse),
        principal: line.option("principal").map(expand),
        ..Gap::new(&name, kind, format!("{name} was not loaded"))
    }
}

fn store_note(state: &mut State, note: Note) {
    edit_notes(state, |notes| notes.push(note));
}

fn edit_notes(state: &mut State, edit: impl FnOnce(&mut Vec<Note>)) {
    let mut notes = Vec::from_iter(Note::all_in(state.stacks()));
    edit(&mut notes);
    let entries = Note::entries(&("app".to_owned(), state.region().clone(), account()), &notes);
    let changes = entries.into_iter().map(|entry| (entry.arn.clone(), Some(entry))).collect();
    apply(state, command::RecordStackResources { changes });
}
