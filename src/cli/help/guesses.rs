//! Adds tips to the error for an unknown command. clap only knows similar spellings within one group of commands, but a
//! user more often types the right word in the wrong group, or the word of another program.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory as _};

use super::commands;
use crate::arguments::Arguments;
use pilothouse_console::output::console::Style;
use pilothouse_console::output::table::fold;

const SUGGESTIONS_MAX: usize = 3;
/// The tips are wrapped for the usual terminal, because stderr may be another one than stdout.
const TIP_COLUMNS: usize = 80;
/// clap prints this before each tip.
const TIP_LABEL: &str = "  tip: ";

/// Guesses for which the same word elsewhere in the tree is missing or misleads, each with the right command.
const SYNONYMS: [(&str, &str); 22] = [
    ("version", "--version"),
    ("backup", "snapshot save"),
    ("logs", "events"),
    ("cordon", "cluster drain"),
    ("uncordon", "cluster undrain"),
    ("config validate", "controller check"),
    ("snapshot status", "snapshot inspect"),
    ("cluster health", "check"),
    ("cluster join", "cluster invite"),
    ("cluster leader", "cluster status"),
    ("cluster list", "cluster members"),
    ("cluster move", "cluster set-address"),
    ("cluster services add", "cluster services set"),
    ("cluster services create", "cluster services set"),
    ("cluster services delete", "cluster services remove"),
    ("cluster services status", "cluster services list"),
    ("controller start", "controller run"),
    ("router start", "router run"),
    ("token delete", "token revoke"),
    ("router remove", "routers forget"),
    ("routers remove", "routers forget"),
    ("routers delete", "routers forget"),
];

/// If `error` is about an unknown command in the command line `words`, adds the commands that the user may mean. If
/// there are none, it lists the commands that are valid in that place.
pub(crate) fn add_tips(error: &mut clap::Error, words: &[OsString]) {
    let Some(ContextValue::String(guess)) = error.get(ContextKind::InvalidSubcommand).cloned() else {
        return;
    };
    let program = Arguments::command();
    let (path, group) = group_before(&program, words, &guess);
    // clap also names a valid subcommand in this way, if it stands after flags that exclude it.
    if error.kind() == ErrorKind::ArgumentConflict && group.find_subcommand(&guess).is_some() {
        return;
    }
    let meant = commands_meant_by(&path, &guess);
    if meant.is_empty() {
        let tip = valid_commands(group);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return;
    }
    let lines = meant.iter().map(|command| format!("pilothouse {command}"));
    error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(lines.collect()));
}

/// The group of commands that the words before the guess select, and its path.
fn group_before<'a>(program: &'a Command, words: &[OsString], guess: &str) -> (Vec<&'a str>, &'a Command) {
    let mut path = Vec::new();
    let mut group = program;
    for word in words.iter().skip(1).take_while(|word| *word != guess) {
        if let Some(command) = group.find_subcommand(word) {
            path.push(command.get_name());
            group = command;
        }
    }
    (path, group)
}

/// The commands that a user may mean by typing `guess` after the words in `path`, the likeliest first.
fn commands_meant_by(path: &[&str], guess: &str) -> Vec<String> {
    let typed = [path, &[guess]].concat().join(" ");
    if let Some((_, command)) = SYNONYMS.iter().find(|(synonym, _)| *synonym == typed) {
        return vec![(*command).to_owned()];
    }
    let mut found = Vec::from_iter(commands::all().into_iter().map(|entry| entry.path));
    found.retain(|command| command.last().is_some_and(|name| is_same_word(name, guess)));
    found.sort_by_key(|command| {
        let is_in_typed_group = path.first().is_some_and(|group| is_same_word(group, &command[0]));
        // Of two commands with one name, operators more often need the one for the whole cluster.
        (!is_in_typed_group, command.len(), command[0] != "cluster")
    });
    found.truncate(SUGGESTIONS_MAX);
    found.iter().map(|command| command.join(" ")).collect()
}

/// Whether two words differ at most by the ending of a plural.
fn is_same_word(left: &str, right: &str) -> bool {
    left.trim_end_matches('s') == right.trim_end_matches('s')
}

fn valid_commands(group: &Command) -> String {
    let visible = group.get_subcommands().filter(|command| !command.is_hide_set());
    let names = Vec::from_iter(visible.map(Command::get_name)).join(", ");
    let style = Style {
        colour: false,
        columns: TIP_COLUMNS,
    };
    let tip = fold(style, TIP_LABEL, &format!("the commands here are {names}"));
    tip[TIP_LABEL.len()..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_for(line: &str) -> String {
        let words = Vec::from_iter(format!("pilothouse {line}").split(' ').map(OsString::from));
        let mut error = Arguments::command().try_get_matches_from(&words).unwrap_err();
        add_tips(&mut error, &words);
        error.to_string()
    }

    #[test]
    fn first_suggestion_is_the_right_command() {
        for (guess, meant) in [
            ("drain 2", "cluster drain"),
            ("snapshot restore file", "cluster restore"),
            ("cluster health", "check"),
            ("cluster services add web", "cluster services set"),
            ("cluster check", "check"),
            ("cluster move 3", "cluster set-address"),
            ("router ban edge-1", "routers ban"),
            ("router remove edge-1", "routers forget"),
            ("router status", "status"),
            ("init", "cluster init"),
            ("service", "cluster services"),
            ("version", "--version"),
        ] {
            let error = error_for(guess);
            let (_, tip) = error.split_once("tip: ").expect(&error);
            let first = tip.split('\'').nth(1).expect(&error);
            assert_eq!(first, format!("pilothouse {meant}"), "{error}");
        }
    }

    #[test]
    fn word_that_is_nowhere_gets_the_valid_commands() {
        let error = error_for("snapshot zebra");
        assert!(error.contains("tip: the commands here are save, "), "{error}");
        assert!(error_for("zebra").lines().all(|line| line.len() <= TIP_COLUMNS));
    }

    #[test]
    fn misspelt_command_keeps_its_tip() {
        assert!(error_for("cluster promoet 2").contains("'promote'"));
    }

    #[test]
    fn other_mistakes_get_no_list_of_commands() {
        for line in ["cluster status --zebra", "cluster services --insecure show"] {
            let error = error_for(line);
            assert!(!error.contains("tip:"), "{error}");
        }
    }

    #[test]
    fn each_synonym_is_unknown_and_leads_to_a_command() {
        let known = Vec::from_iter(commands::all().iter().map(|entry| entry.path.join(" ")));
        for (synonym, command) in SYNONYMS {
            assert!(!known.iter().any(|known| known == synonym), "{synonym}");
            assert!(command == "--version" || known.iter().any(|known| known == command));
        }
    }
}
