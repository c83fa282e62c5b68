//! The language of the transcripts, which are golden files of commands and their results. This module parses a line of
//! text into a proposal and applies it. The `output` module formats the results.
//!
//! A key is written `K7`, or `M7` if it is multi-Region. It belongs to the caller's account unless it is written as
//! `2:K7`. Accounts are numbers, and times are in seconds. A range such as `{1..9}` repeats the line for each number.
//!
//! A command runs in us-east-1 unless it has the option `in=REGION`. These lines are not commands:
//!
//! - `carry FROM TO` delivers all pending messages from one Region to another, and then acknowledges them to the
//!   sender. It delivers them twice, as a sender does that missed the first response, and the second delivery must have
//!   no effect.
//! - `keep` saves a Region's state, and `lose` returns to it, to simulate the loss of the end of a log.
//! - `show` prints a part of the state.

mod commands;
pub(crate) mod domain_key;
pub(crate) mod identities;
pub(crate) mod key_stores;
pub(crate) mod output;

use std::collections::BTreeMap;

use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{
    Applied, AutomaticRotation, Caller, Command, DueRotation, Event, GrantConstraints, GrantPrincipal, GrantTerms,
    ImportTerms, KeyRef, KeyUse, LastUse, MaterialVersion, Message, Proposal, RequestId, State, apply, command,
};
use keyrum_types::{
    AccountId, AliasName, CryptographicOperation, GrantId, GrantOperation, ImportType, KeyId, KeySpec, KeyUsage,
    MaterialId, Origin, Region, RotationDays, SealedMaterial, UnixMillis, WaitingDays,
};

use commands::parse_command;
use output::{
    event_text, grant_text, imports_text, key_text, last_use_text, material_name, message_text, pending_import_text,
    refusal_name, rotation_text, with_key_names,
};

pub(crate) fn account(number: u64) -> AccountId {
    format!("{number:012}").parse().unwrap()
}

pub(crate) fn caller(number: u64) -> Caller {
    Caller::root(&"us-east-1".parse().unwrap(), account(number))
}

/// Returns the key ID that has `number` in its first six bytes, from which the output recovers names such as `K7`.
pub(crate) fn key_id(number: u64, multi_region: bool) -> KeyId {
    let mut bytes = [0; 16];
    bytes[..6].copy_from_slice(&number.to_be_bytes()[2..]);
    if multi_region { KeyId::multi_region(bytes) } else { KeyId::single_region(bytes) }
}

pub(crate) fn material(number: u64) -> MaterialVersion {
    MaterialVersion { id: MaterialId([number as u8; 32]), sealed: SealedMaterial(number.to_be_bytes().into()) }
}

pub(crate) fn grant_id(number: u64) -> GrantId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&number.to_be_bytes());
    GrantId(id)
}

/// Runs transcript lines against the states of one or more Regions. `state` is that of us-east-1.
pub(crate) struct Script {
    pub(crate) state: State,
    /// The states of the other Regions that the lines have mentioned.
    others: BTreeMap<Region, State>,
    /// The events that each Region has applied.
    histories: BTreeMap<Region, Vec<Event>>,
    /// The states and histories that `keep` lines have saved, to which `lose` lines return.
    checkpoints: BTreeMap<Region, (State, Vec<Event>)>,
    now: UnixMillis,
    sequence: u64,
    /// The proposals that were applied to `state`, with their results.
    pub(crate) log: Vec<(Proposal, Applied)>,
}

/// A parsed line: the command's name, its positional words, and its `name=value` options.
struct Line<'a> {
    name: &'a str,
    words: Vec<&'a str>,
    options: BTreeMap<&'a str, &'a str>,
}

impl<'a> Line<'a> {
    fn parse(text: &'a str) -> Self {
        let mut words = text.split_whitespace();
        let name = words.next().unwrap();
        let mut line = Self { name, words: vec![], options: BTreeMap::new() };
        for word in words {
            match word.split_once('=') {
                Some((name, value)) => _ = line.options.insert(name, value),
                None => line.words.push(word),
            }
        }
        line
    }

    fn option(&self, name: &str) -> Option<&'a str> {
        self.options.get(name).copied()
    }

    /// Returns the Region in which the line runs.
    fn region(&self) -> Region {
        self.option("in").unwrap_or("us-east-1").parse().unwrap()
    }

    /// Returns the Region in the option `to=`.
    fn target_region(&self) -> Region {
        self.option("to").unwrap().parse().unwrap()
    }

    /// Returns the caller's account number from the option `as=`, which defaults to 1.
    fn caller_account(&self) -> u64 {
        let number = self.option("as").unwrap_or("1").split(':').next();
        number.and_then(|number| number.parse().ok()).unwrap_or(0)
    }

    /// Parses the positional word at `index`, such as `K7` or `2:K7`, as a key.
    fn key(&self, index: usize) -> KeyRef {
        let (account_number, key) = match self.words[index].split_once(':') {
            Some((number, key)) => (number.parse().unwrap(), key),
            None => (self.caller_account(), self.words[index]),
        };
        KeyRef { account: account(account_number), id: parse_key_id(key) }
    }

    fn alias(&self, index: usize) -> AliasName {
        AliasName::new(&format!("alias/{}", self.words[index])).unwrap()
    }

    /// Parses the option `tags=a:1,b:2`.
    fn tags(&self) -> Vec<(String, String)> {
        let tags = self.option("tags").unwrap_or_default();
        let tags = tags.split(',').filter(|tag| !tag.is_empty());
        tags.map(|tag| {
            let (name, value) = tag.rsplit_once(':').unwrap();
            (name.to_owned(), value.to_owned())
        })
        .collect()
    }

    /// Parses the option `named=3` as a material ID.
    fn material_id(&self) -> Option<MaterialId> {
        let number = self.option("named")?.parse().unwrap();
        Some(material(number).id)
    }

    /// Parses a positional word such as `G7` as a grant ID.
    fn grant(&self, index: usize) -> GrantId {
        grant_id(self.words[index][1..].parse().unwrap())
    }

    /// Parses the option `name` as a grant principal: an account number for that account's root, an ARN, a service name,
    /// or the name of a user of account 1.
    fn principal(&self, name: &str) -> Option<GrantPrincipal> {
        let text = self.option(name)?;
        Some(match text.parse::<u64>() {
            Ok(number) => GrantPrincipal::Aws(caller(number).arn),
            Err(_) if text.starts_with("arn:") => GrantPrincipal::Aws(text.to_owned()),
            Err(_) if text.contains('.') => GrantPrincipal::Service(text.to_owned()),
            Err(_) => GrantPrincipal::Aws(format!("arn:aws:iam::000000000001:user/{text}")),
        })
    }

    /// Parses the option `name`, with a value such as `a:1,b:2`, as an encryption context.
    fn context(&self, name: &str) -> Option<BTreeMap<String, String>> {
        let pairs = self.option(name)?.split(',').filter(|pair| !pair.is_empty());
        let pair = |pair: &str| {
            let (name, value) = pair.split_once(':').unwrap();
            (name.to_owned(), value.to_owned())
        };
        Some(pairs.map(pair).collect())
    }

    fn spec(&self) -> KeySpec {
        let name = self.option("spec");
        name.map_or(KeySpec::SymmetricDefault, |name| KeySpec::from_name(name).unwrap())
    }

    fn usage(&self) -> KeyUsage {
        let name = self.option("usage");
        name.map_or(KeyUsage::EncryptDecrypt, |name| KeyUsage::from_name(name).unwrap())
    }

    fn origin(&self) -> Origin {
        let name = self.option("origin");
        name.map_or(Origin::AwsKms, |name| Origin::from_name(name).unwrap())
    }

    /// Returns the key policy that the option `policy=` names. An unknown name is used as the policy's text.
    fn policy(&self) -> Option<String> {
        Some(match self.option("policy")? {
            "full" => format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"kms:*","Resource":"*"}},"Id":"{}"}}"#,
                self.option("id").unwrap_or_default()
            ),
            // Allows the root user everything, and allows the user `ada` to disable the key.
            "ada" => format!(
                r#"{{"Statement":[{},{}]}}"#,
                r#"{"Effect":"Allow","Principal":{"AWS":"000000000001"},"Action":"kms:*","Resource":"*"}"#,
                r#"{"Effect":"Allow","Principal":{"AWS":"arn:aws:iam::000000000001:user/ada"},"Action":"kms:DisableKey","Resource":"*"}"#
            ),
            "locking" => r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"kms:Get*","Resource":"*"}}"#.to_owned(),
            "nobody" => r#"{"Statement":{"Effect":"Allow","Principal":{"AWS":"arn:aws:iam::000000000001:user/nobody"},"Action":"kms:*","Resource":"*"}}"#.to_owned(),
            // One byte more than a key policy may have.
            "long" => "x".repeat(32_769),
            text => text.to_owned(),
        })
    }
}

/// Returns the caller for a user name such as `1:ada`.
fn user_caller(state: &State, name: &str) -> Caller {
    let (number, name) = name.split_once(':').unwrap();
    let account_id = account(number.parse().unwrap());
    let existing = state.user(account_id, name);
    let arn = existing.map_or(format!("arn:aws:iam::{account_id}:user/{name}"), |user| user.arn("aws"));
    let mut caller = Caller::root(state.region(), account_id);
    caller.arn = arn;
    caller.details.unique_id = existing.map_or_default(|user| user.id.clone());
    caller
}

fn parse_key_id(text: &str) -> KeyId {
    key_id(text[1..].parse().unwrap(), text.starts_with('M'))
}

fn parse_seconds(text: &str) -> UnixMillis {
    UnixMillis(text.parse::<u64>().unwrap() * 1000)
}

impl Script {
    pub(crate) fn new() -> Self {
        let state = State::new("us-east-1".parse().unwrap());
        Self {
            state,
            others: BTreeMap::new(),
            histories: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            now: UnixMillis(0),
            sequence: 0,
            log: Vec::new(),
        }
    }

    /// Runs a line. Returns its output lines, and whether its last command was rejected.
    pub(crate) fn run(&mut self, line: &str) -> (Vec<String>, bool) {
        if let Some((before, rest)) = line.split_once('{') {
            let (range, after) = rest.split_once('}').unwrap();
            let Some((from, to)) = range.split_once("..") else {
                return self.run_one(line);
            };
            let (from, to): (u64, u64) = (from.parse().unwrap(), to.parse().unwrap());
            // Only the last command of a range may be rejected, and only its output is shown.
            let (mut output, mut is_rejected) = (vec![], false);
            for number in from..=to {
                (output, is_rejected) = self.run_one(&format!("{before}{number}{after}"));
                assert!(!is_rejected || number == to, "number {number} of {line}: {output:?}");
            }
            output.insert(0, format!("({} commands, the last of which gives)", to - from + 1));
            return (output, is_rejected);
        }
        self.run_one(line)
    }

    /// Runs a line that has no range.
    fn run_one(&mut self, text: &str) -> (Vec<String>, bool) {
        let line = Line::parse(text);
        if line.name == "show" {
            return (self.show(&line), false);
        }
        if line.name == "keep" {
            let region = line.region();
            let state = self.state_of(region.clone()).clone();
            let history = self.history(&region).to_vec();
            self.checkpoints.insert(region, (state, history));
            return (vec!["kept".to_owned()], false);
        }
        if line.name == "lose" {
            let region = line.region();
            let (state, history) = self.checkpoints[&region].clone();
            self.histories.insert(region.clone(), history);
            *self.state_of(region) = state;
            return (vec!["all since is lost".to_owned()], false);
        }
        if line.name == "carry" {
            return (self.deliver_messages(&line), false);
        }
        let proposal = self.proposal(&line);
        let Applied { outcome, repeated } = self.apply(line.region(), proposal);
        let is_rejected = outcome.is_err();
        let mut lines = match outcome {
            Ok(events) if events.is_empty() => vec!["nothing".to_owned()],
            Ok(events) => events.iter().map(event_text).collect(),
            Err(refusal) => vec![format!("Error: {}: {refusal}", refusal_name(&refusal))],
        };
        if repeated {
            lines.insert(0, "(repeated)".to_owned());
        }
        (lines.iter().map(|line| with_key_names(line)).collect(), is_rejected)
    }

    /// Returns a Region's state, and creates it on first use.
    fn state_of(&mut self, region: Region) -> &mut State {
        if region == *self.state.region() {
            return &mut self.state;
        }
        let new = || State::new(region.clone());
        self.others.entry(region.clone()).or_insert_with(new)
    }

    /// Returns the states of all Regions.
    pub(crate) fn states(&self) -> impl Iterator<Item = &State> {
        std::iter::once(&self.state).chain(self.others.values())
    }

    /// Returns the events that a Region has applied, without those that it has lost.
    pub(crate) fn history(&self, region: &Region) -> &[Event] {
        self.histories.get(region).map_or(&[], Vec::as_slice)
    }

    /// Runs a `carry FROM TO` line, and returns the messages and the events that they caused. With `limit=N`, it
    /// delivers only that many, and describes the backlog of identities.
    fn deliver_messages(&mut self, line: &Line<'_>) -> Vec<String> {
        let [from, to]: [Region; 2] = [0, 1].map(|at: usize| line.words[at].parse().unwrap());
        let sender = self.state_of(from.clone());
        let limit = line.option("limit").map(|limit| limit.parse().unwrap());
        let backlog = limit.and_then(|_| sender.identity_backlog(&to));
        let queued = sender.outbox(&to).take(limit.unwrap_or(usize::MAX));
        let messages: Vec<(u64, Message)> = queued.map(|(number, message)| (number, Message::clone(message))).collect();
        let after = sender.channel(&to).delivered;
        let Some((through, _)) = messages.last().cloned() else {
            return vec!["nothing waits".to_owned()];
        };
        let mut output: Vec<String> =
            messages.iter().map(|(number, message)| format!("{number}: {}", message_text(message))).collect();
        let deliver = command::Deliver { from: from.clone(), after, messages };
        let deliver = deliver.with_backlog(backlog);
        let events = self.apply_internal(to.clone(), deliver.clone());
        assert_eq!(self.apply_internal(to.clone(), deliver), [], "a repeated delivery had an effect");
        output.extend(events.iter().map(|event| format!("{to}: {}", event_text(event))));
        let delivered = self.apply_internal(from.clone(), Command::Delivered(command::Delivered { to, through }));
        let sender_events = delivered.iter().map(event_text);
        output.extend(sender_events.map(|event| format!("{from}: {event}")));
        output.iter().map(|line| with_key_names(line)).collect()
    }

    /// Applies a command without a caller, which must succeed, and returns its events.
    fn apply_internal(&mut self, region: Region, command: Command) -> Vec<Event> {
        self.sequence += 1;
        let proposal = Proposal {
            request: RequestId { node: 1, boot: 0, sequence: self.sequence },
            caller: None,
            now: self.now,
            command,
        };
        self.apply(region, proposal).outcome.unwrap()
    }

    fn apply(&mut self, region: Region, proposal: Proposal) -> Applied {
        let is_default_region = region == *self.state.region();
        let applied = apply(self.state_of(region.clone()), &proposal);
        let history = self.histories.entry(region).or_default();
        if !applied.repeated {
            history.extend(applied.outcome.iter().flatten().cloned());
        }
        if is_default_region {
            self.log.push((proposal, applied.clone()));
        }
        applied
    }

    /// Builds a line's proposal. These options apply to every command:
    ///
    /// - `now=` sets the time of this and all later proposals.
    /// - `as=` sets the caller: an account number for its root user, a user such as `1:ada`, or `region` for no caller.
    /// - `signed=` sets the access key that signed the request. `unchecked=` does too, but gives a root caller no
    ///   unique ID.
    /// - `via=` names the AWS service through which the request came.
    /// - `sealed=` marks the command's secrets as encrypted under this version of the domain key.
    /// - `request=NODE/BOOT/SEQUENCE` sets the request ID.
    fn proposal(&mut self, line: &Line<'_>) -> Proposal {
        if let Some(now) = line.option("now") {
            self.now = parse_seconds(now);
        }
        // The domain key and custom key store commands have their own parsers.
        let key = |at| line.key(at);
        let state = self.state_of(line.region()).clone();
        let special_command = domain_key::parse_command(line.name, &line.words, &line.options, key, &state);
        let special_command = special_command.or_else(|| {
            let caller = account(line.caller_account());
            key_stores::parse_command(line.name, &line.words, &line.options, key, caller)
        });
        let mut command = special_command.unwrap_or_else(|| parse_command(line, &self.state));
        if let Some(version) = line.option("sealed") {
            let account = account(line.caller_account());
            domain_key::seal_under(version.parse().unwrap(), &mut command, account);
        }
        // Keyrum proposes internal commands itself, so by default they have no caller.
        let is_internal = matches!(
            command,
            Command::Tick(command::Tick)
                | Command::AdvanceClock(_)
                | Command::ConfirmClock(_)
                | Command::RaiseFeatureLevel(_)
                | Command::RotateKeys(_)
                | Command::CompleteRotations(_)
                | Command::RecordStackResources(_)
                | Command::Deliver(_)
                | Command::Delivered(_)
                | Command::DeferMessages(_)
                | Command::RecordKeyUses(_)
                | Command::SeedKey(_)
                | Command::SeedKeySettings(_)
                | Command::PutIdentity(_)
                | Command::ChangeIdentities(_)
                | Command::DeleteIdentity(_)
                | Command::ShareIdentities(_)
                | Command::AnnounceDomainKey(_)
                | Command::ConfirmDomainKey(_)
                | Command::ActivateDomainKey(_)
                | Command::AbandonDomainKey(_)
                | Command::ResealSecrets(_)
                | Command::WithdrawDomainKey(_)
                | Command::DestroyDomainKey(_)
                | Command::FinishKeyStoreAttempt(_)
                | Command::FinishBackingKeyCleanup(_)
                | Command::ResumeChannel(_)
                | Command::ResendKeys(_)
                | Command::Recover(_)
        );
        let mut caller = match line.option("as") {
            Some("region") => None,
            None if is_internal => None,
            Some(name) if name.contains(':') => Some(user_caller(&self.state, name)),
            _ => Some(caller(line.caller_account())),
        };
        if let (Some(caller), Some(key)) = (&mut caller, line.option("signed")) {
            caller.details.access_key = key.to_owned();
            if caller.is_root() {
                caller.details.unique_id = caller.account.to_string();
            }
        }
        if let (Some(caller), Some(key)) = (&mut caller, line.option("unchecked")) {
            caller.details.access_key = key.to_owned();
        }
        if let (Some(caller), Some(service)) = (&mut caller, line.option("via")) {
            let service = format!("{service}.us-east-1.amazonaws.com");
            let name = keyrum_authz::VIA_SERVICE.to_owned();
            caller.conditions.insert(name, vec![service]);
        }
        if let (Some(caller), Some(revision)) = (&mut caller, line.option("revision")) {
            caller.require_revisions(&[(caller.identity_name(), revision.parse().unwrap())]);
        }
        let request = match line.option("request") {
            Some(text) => {
                let numbers: Vec<u64> = text.split('/').map(|number| number.parse().unwrap()).collect();
                RequestId { node: numbers[0], boot: numbers[1], sequence: numbers[2] }
            }
            None => {
                self.sequence += 1;
                RequestId { node: 1, boot: 0, sequence: self.sequence }
            }
        };
        Proposal { request, caller, now: self.now, command }
    }

    /// Returns the output of a `show` line. Its first word selects what to show, and is a key if it is no known query.
    fn show(&mut self, line: &Line<'_>) -> Vec<String> {
        let state = self.state_of(line.region()).clone();
        if line.words == ["domain-key"] {
            return domain_key::show(&state);
        }
        if let Some(lines) = identities::show(&state, &line.words) {
            return lines;
        }
        if let Some(lines) = key_stores::show(&state, &line.words, |at| line.key(at)) {
            return lines.iter().map(|line| with_key_names(line)).collect();
        }
        match line.words[0] {
            "clock" => vec![format!("{}", state.clock())],
            "counts" => {
                let key_count = |number| state.key_count(account(number));
                vec![format!("{} keys, {} of 1, {} of 2", state.total_keys(), key_count(1), key_count(2))]
            }
            "rotation" => {
                let key = line.key(1);
                let Some(materials) = state.key(key).map(|key| &key.materials) else {
                    return vec!["gone".to_owned()];
                };
                let names: Vec<_> = materials.iter().map(|m| material_name(&m.id)).collect();
                let mut text = format!("{} materials={}", key.id, names.join(","));
                if let Some(rotation) = state.rotation(key) {
                    text += &rotation_text(rotation);
                }
                vec![with_key_names(&text)]
            }
            "imports" => {
                let key = line.key(1);
                let lines = state.key(key).map_or("gone".to_owned(), |key| {
                    let imports = state.imports(key.reference());
                    imports_text(key, imports.map(|imports| &**imports)) + &pending_import_text(&state, key)
                });
                vec![with_key_names(&lines)]
            }
            "grants" => {
                let grants = state.grants_on(line.key(1), None);
                let lines: Vec<_> = grants.map(|grant| grant_text(grant)).collect();
                let count = state.grant_count(line.key(1)) as usize;
                assert_eq!(lines.len(), count);
                let mut shown: Vec<_> = lines.iter().map(|text| with_key_names(text)).collect();
                if count > 10 {
                    shown = vec![format!("{count} grants")];
                }
                if shown.is_empty() {
                    shown = vec!["none".to_owned()];
                }
                shown
            }
            "retirable" => {
                let principal = line.principal("by").unwrap();
                let grants = state.grants_retirable_by(&principal, None);
                let lines: Vec<_> = grants.map(|grant| with_key_names(&grant_text(grant))).collect();
                if lines.is_empty() { vec!["none".to_owned()] } else { lines }
            }
            "last-use" => {
                let last = state.last_use(line.key(1));
                vec![last.map_or("never".to_owned(), last_use_text)]
            }
            "next-due" => match state.next_due() {
                Some(due) => vec![format!("something is due at {due}")],
                None => vec!["nothing will be due".to_owned()],
            },
            "due" => match state.next_rotation_due() {
                Some(due) => vec![format!("a rotation is due at {due}")],
                None => vec!["no rotation will be due".to_owned()],
            },
            "aliases" => {
                let aliases = state.aliases(account(line.caller_account()), None);
                let lines = aliases.map(|(name, alias)| {
                    let key = alias.target.id;
                    format!("{name} -> {key} created={} updated={}", alias.created, alias.updated)
                });
                let lines: Vec<_> = lines.map(|line| with_key_names(&line)).collect();
                if lines.is_empty() { vec!["none".to_owned()] } else { lines }
            }
            _ => match state.key(line.key(0)) {
                Some(key) => vec![with_key_names(&key_text(key))],
                None => vec!["gone".to_owned()],
            },
        }
    }
}
