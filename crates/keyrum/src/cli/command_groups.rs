//! Groups the commands of `keyrum --help` by purpose. clap has headings only for flags, so the groups are written into
//! the help's template.

use clap::Command;

/// Each heading, and its commands in order. The generator of the reference recognizes a heading by its last word.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Development commands", &["dev", "project", "env", "status", "test", "clock"]),
    ("Fault testing commands", &["fault", "lab", "failover"]),
    ("Access and audit commands", &["identity", "policy", "log"]),
    ("Cluster commands", &["cluster", "node", "endpoint", "health", "domain-key"]),
    ("Custom key store commands", &["xks-proxy", "hsm"]),
    ("Shell commands", &["completions"]),
];

/// The maximum width of the help, in columns.
pub(super) const HELP_WIDTH_MAX: usize = 100;

/// Returns the root command with a help that lists its subcommands in groups.
pub(super) fn with_grouped_help(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let mut rows = rows(&root).into_iter();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("{header}{heading}:{header:#}\n");
        template.extend(rows.by_ref().take(names.len()));
        template += "\n";
    }
    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// Returns each command's name and description, as clap aligns and wraps them, in the order of the groups.
fn rows(root: &Command) -> Vec<String> {
    let commands = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| {
        let command = root.find_subcommand(name).expect("a group has only existing commands");
        Command::new(*name).about(command.get_about().cloned().unwrap_or_default())
    });
    let listing = Command::new("listing")
        .subcommands(commands)
        .disable_help_subcommand(true)
        .max_term_width(HELP_WIDTH_MAX)
        .help_template("{subcommands}")
        .render_help();

    // A name is indented by two spaces, and the further lines of its description by more.
    let mut rows: Vec<String> = Vec::new();
    for line in listing.ansi().to_string().split_inclusive('\n').filter(|line| !line.trim().is_empty()) {
        match rows.last_mut() {
            Some(row) if line.starts_with("   ") => *row += line,
            _ => rows.push(line.to_owned()),
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use crate::cli::parser;

    /// Catches a command that is in no group and so missing from the help, and an order that buries the first steps.
    #[test]
    fn the_help_lists_every_command_once() {
        let mut root = parser::command();
        let help = root.render_help().to_string();
        let row = |name: &str| format!("\n  {name} ");
        for command in root.get_subcommands().filter(|command| command.get_name() != "help") {
            let expected = usize::from(!command.is_hide_set());
            assert_eq!(help.matches(&row(command.get_name())).count(), expected, "{}", command.get_name());
        }

        let positions = ["dev", "fault", "lab", "node"].map(|name| help.find(&row(name)));
        assert!(positions.is_sorted(), "{help}");
    }
}
