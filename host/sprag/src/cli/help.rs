//! The top-level help, with commands grouped by task.

use anstyle::Style;
use clap::{Command, Subcommand};

/// Each heading with its commands.
pub(super) const GROUPS: [(&str, &str); 7] = [
    ("Develop", "demo new build dev invoke test"),
    ("Send", "send call query export import"),
    ("Inspect", "console events flow tail sessions workflows parked peek scheduled offsets state inbox jobs audit"),
    ("Resolve failures", "replay resubmit skip skip-session repair-session handoff dead-letters outbox"),
    ("Deploy", "run deploy promote rollback check upgrade topology schema migrate"),
    ("Administer", "endpoints entities handlers schedules token backup restore move purge-inbox purge-events forget"),
    ("Get help", "doctor explain completions man"),
];

/// clap lists subcommands under a single heading, so the list is written into its template.
pub(super) fn template<C: Subcommand>() -> String {
    let commands = C::augment_subcommands(Command::new("sprag"));
    let width = commands.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let bold = Style::new().bold();
    let heading = bold.underline();
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        text += &format!("\n{heading}{title}:{heading:#}\n");
        for name in names.split(' ') {
            let about = commands.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            text += &format!("  {bold}{name:width$}{bold:#}  {about}\n");
        }
    }
    text + &format!("\n{heading}Options:{heading:#}\n{{options}}{{after-help}}")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let cli = Cli::command();
        let mut defined: Vec<&str> = cli.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn every_command_has_a_summary_and_an_example() {
        for command in Cli::command().get_subcommands() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(text.contains(&format!("  sprag {}", command.get_name())), "{}", command.get_name());
        }
    }
}
