//! `completions`: the script that lets a shell complete commands, flags, and the topics of `help`.

use clap::CommandFactory as _;
use clap::builder::PossibleValuesParser;
use clap_complete::Shell;

use crate::arguments::Arguments;
use pilothouse_guide::GROUPS;

pub(crate) fn script(shell: Shell) -> String {
    let topics = topics();
    // `help` accepts any words, because it also searches the pages. Only this copy of the command limits them.
    let values = PossibleValuesParser::new(topics.clone());
    let mut program =
        Arguments::command().mut_subcommand("help", |help| help.mut_arg("topic", |topic| topic.value_parser(values)));
    let mut generated = Vec::new();
    clap_complete::generate(shell, &mut program, "pilothouse", &mut generated);
    let mut script = String::from_utf8_lossy(&generated).into_owned();
    if shell == Shell::Fish {
        // For fish, clap leaves positional arguments out, so fish would offer the names of files.
        let condition = "__fish_pilothouse_using_subcommand help";
        script += &format!("complete -c pilothouse -n '{condition}' -f -a '{}'\n", topics.join(" "));
    }
    script
}

fn topics() -> Vec<&'static str> {
    let pages = GROUPS.iter().flat_map(|(_, pages)| *pages);
    let mut topics = Vec::from_iter(pages.map(|page| page.topic));
    topics.push("commands");
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_the_topics_of_help() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            assert!(script(shell).contains("tutorial concepts promises"), "{shell}");
        }
    }
}
