//! Manual pages, one per command, generated from the command tree of clap, so that they contain every flag.
//!
//! This module adds the sections that clap does not know: exit status, environment variables, files and related pages.

use clap::{Arg, Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use strum::VariantArray as _;
use time::Date;

use crate::arguments::Arguments;
use pilothouse_console::flags::ADMIN_SOCKET;
use pilothouse_console::output::exit::ExitStatus;

/// Section of the manual for user commands.
const SECTION: &str = "1";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    /// File name, as in `pilothouse-cluster-status.1`.
    pub file: String,
    /// Content in roff.
    pub text: String,
}

/// Generates the page of the program, then those of all commands, with the date `changed` at the bottom.
pub(crate) fn pages(changed: Option<Date>) -> Vec<Page> {
    let mut program = Arguments::command().disable_help_subcommand(true);
    program.build();
    // Quote a missing date, or roff would use the next word instead.
    let date = changed.map_or_else(|| "\"\"".to_owned(), |changed| changed.to_string());
    let mut pages = Vec::new();
    collect(&program, None, &date, &mut pages);
    pages
}

fn collect(command: &Command, parent: Option<&Command>, date: &str, pages: &mut Vec<Page>) {
    pages.push(page(command, parent, date));
    for below in visible(command) {
        collect(below, Some(command), date, pages);
    }
}

fn page(command: &Command, parent: Option<&Command>, date: &str) -> Page {
    let man = Man::new(command.clone())
        .title(full_name(command).to_uppercase())
        .section(SECTION)
        .date(date)
        .source(concat!("Pilothouse ", env!("CARGO_PKG_VERSION")))
        .manual("Pilothouse");
    let mut text = Vec::new();
    write_sections(&man, command, parent, &mut text).expect("writing to a Vec cannot fail");
    Page {
        file: man.get_filename(),
        text: tidied(&String::from_utf8_lossy(&text)),
    }
}

fn write_sections(man: &Man, command: &Command, parent: Option<&Command>, text: &mut Vec<u8>) -> std::io::Result<()> {
    man.render_title(text)?;
    man.render_name_section(text)?;
    man.render_synopsis_section(text)?;
    man.render_description_section(text)?;
    if command.get_arguments().any(|argument| !argument.is_hide_set()) {
        man.render_options_section(text)?;
    }
    if visible(command).next().is_some() {
        man.render_subcommands_section(text)?;
    }
    closing_sections(command, parent).to_writer(text)
}

/// The sections that clap does not know, in the order of man-pages(7).
fn closing_sections(command: &Command, parent: Option<&Command>) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for &status in ExitStatus::VARIANTS {
        entry(&mut roff, &status.code().to_string(), status.meaning());
    }
    roff.control("SH", ["ENVIRONMENT"]);
    for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
        if let (Some(variable), Some(flag)) = (argument.get_env(), argument.get_long()) {
            entry(&mut roff, &variable.to_string_lossy(), &format!("Default of --{flag}."));
        }
    }
    if has(command, "set") {
        let any = "Any key of the configuration, in capitals, with two underscores instead of the dot: \
                   PILOTHOUSE_LOG__LEVEL sets log.level. Variables override the file, and flags override variables.";
        entry(&mut roff, "PILOTHOUSE_KEY", any);
    }
    entry(&mut roff, "NO_COLOR", "Turns colours off, unless it is empty.");
    if has(command, "endpoint") {
        roff.control("SH", ["FILES"]);
        entry(
            &mut roff,
            ADMIN_SOCKET,
            "The controller on this host; used without --endpoint and --config.",
        );
    }
    roff.control("SH", ["SEE ALSO"]);
    let related = parent.into_iter().chain(visible(command));
    let mut line = Vec::new();
    for other in related {
        line.extend([
            roman(if line.is_empty() { "" } else { ", " }),
            bold(full_name(other)),
            roman("(1)"),
        ]);
    }
    roff.text(line);
    roff
}

fn entry(roff: &mut Roff, term: &str, meaning: &str) {
    roff.control("TP", []);
    roff.text([bold(term)]);
    roff.text([roman(meaning)]);
}

/// Removes the definition of the apostrophe that clap_mangen repeats in every section, and replaces line breaks around
/// an empty line, of which mandoc warns, by vertical space.
fn tidied(text: &str) -> String {
    let preamble = Roff::new().render();
    preamble.clone() + &text.replace(&preamble, "").replace("\n.br\n\n.br\n", "\n.sp\n")
}

/// The name with its parents, as in `pilothouse-cluster-status`.
fn full_name(command: &Command) -> &str {
    command.get_display_name().unwrap_or_else(|| command.get_name())
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|below| !below.is_hide_set() && below.get_name() != "help")
}

fn has(command: &Command, flag: &str) -> bool {
    command
        .get_arguments()
        .any(|argument: &Arg| argument.get_long() == Some(flag))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::golden;

    fn commands(of: &Command, found: &mut Vec<Command>) {
        found.push(of.clone());
        of.get_subcommands().for_each(|below| commands(below, found));
    }

    #[test]
    fn each_command_has_a_page_with_its_flags_and_variables() {
        let mut program = Arguments::command().disable_help_subcommand(true);
        program.build();
        let (mut all, mut pages) = (Vec::new(), pages(None));
        commands(&program, &mut all);
        all.retain(|command| command.get_name() != "help" && !command.is_hide_set());
        assert!(all.len() > 40, "{} commands", all.len());
        assert_eq!(pages.len(), all.len());
        for command in all {
            let name = full_name(&command);
            let at = pages
                .iter()
                .position(|page| page.file == format!("{name}.1"))
                .expect(name);
            let page = pages.swap_remove(at);
            let has = |what: &str| assert!(page.text.contains(what), "{name} lacks {what}:\n{}", page.text);
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                if let Some(long) = argument.get_long() {
                    has(&format!("\\fB\\-\\-{}\\fR", long.replace('-', "\\-")));
                }
                if let Some(variable) = argument.get_env() {
                    has(&format!("\\fB{}\\fR", variable.to_string_lossy()));
                }
            }
            assert_eq!(page.text.matches(".ie ").count(), 1, "{name}");
        }
    }

    #[test]
    fn related_pages_exist() {
        let pages = pages(None);
        for page in &pages {
            let (_, related) = page.text.rsplit_once(".SH \"SEE ALSO\"\n").expect(&page.file);
            for other in related.trim_end().split(", ") {
                let file = other.replace("\\fB", "").replace("\\fR(1)", ".1").replace('\\', "");
                assert!(
                    pages.iter().any(|page| page.file == file),
                    "{} refers to {file}",
                    page.file
                );
            }
        }
    }

    #[test]
    fn pages_match_their_golden_files() {
        for name in ["pilothouse.1", "pilothouse-cluster-transfer.1"] {
            let page = pages(Date::from_ordinal_date(2026, 1).ok())
                .into_iter()
                .find(|page| page.file == name)
                .expect(name);
            // The golden file does not contain the version, which changes with every release.
            golden(name, &page.text.replace(env!("CARGO_PKG_VERSION"), "VERSION"));
        }
    }

    #[test]
    fn help_and_pages_list_the_same_exit_codes() {
        let help = Arguments::command().get_after_help().expect("it has one").to_string();
        for &status in ExitStatus::VARIANTS {
            let first = status
                .meaning()
                .split([';', '.'])
                .next()
                .expect("a word")
                .to_lowercase();
            assert!(
                help.contains(&format!("{} {first}", status.code())),
                "{status:?}: {help}"
            );
        }
    }
}
