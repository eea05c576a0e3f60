//! The file `answers.txt` of a fixture.

use std::path::Path;
use std::{fmt, fs};

const STORED: &str = "# What the data directories and the backup contain";
const WRITES: &str = "# Writes on top of that, in order";
const CHANGED: &str = "# The answers that those writes change";
const SEPARATOR: &str = " => ";

/// A question for [`ask`](crate::questions::ask), and its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) question: String,
    pub(crate) text: String,
}

/// The answers that the writer of a fixture gave. Each field is a section of the file.
#[derive(Debug)]
pub(crate) struct Answers {
    pub(crate) stored: Vec<Answer>,
    pub(crate) writes: Vec<Answer>,
    pub(crate) changed: Vec<Answer>,
}

impl Answers {
    /// Reads the answers of `fixture`.
    pub(crate) fn of(fixture: &Path) -> Self {
        let text = fs::read_to_string(fixture.join("answers.txt")).unwrap();
        let sections = Vec::from_iter(text.split("\n\n"));
        let [stored, writes, changed] = sections.try_into().unwrap();
        Self {
            stored: parse_section(stored, STORED),
            writes: parse_section(writes, WRITES),
            changed: parse_section(changed, CHANGED),
        }
    }

    /// Returns the answers to all questions of `stored`, once the `writes` are done.
    pub(crate) fn after_writes(&self) -> Vec<Answer> {
        let mut answers = self.stored.clone();
        for changed in &self.changed {
            let answer = answers
                .iter_mut()
                .find(|it| it.question == changed.question);
            answer.unwrap().clone_from(changed);
        }
        answers
    }
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_section(f, STORED, &self.stored)?;
        writeln!(f)?;
        write_section(f, WRITES, &self.writes)?;
        writeln!(f)?;
        write_section(f, CHANGED, &self.changed)
    }
}

fn parse_section(text: &str, heading: &str) -> Vec<Answer> {
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some(heading));
    let answers = Vec::from_iter(lines.map(|line| {
        let (question, text) = line.split_once(SEPARATOR).unwrap();
        Answer {
            question: question.to_owned(),
            text: without_budget_counter(text),
        }
    }));
    assert!(!answers.is_empty(), "{heading}");
    answers
}

/// Removes the internal counter of the stock from a reply to `KEYS`. Commit `dc0046f7` listed it,
/// and later versions hide it.
fn without_budget_counter(text: &str) -> String {
    let mut parts = Vec::from_iter(text.split(", "));
    parts.retain(|part| !part.starts_with("\"tickets/gala#"));
    parts.join(", ")
}

fn write_section(f: &mut fmt::Formatter<'_>, heading: &str, answers: &[Answer]) -> fmt::Result {
    writeln!(f, "{heading}")?;
    for Answer { question, text } in answers {
        writeln!(f, "{question}{SEPARATOR}{text}")?;
    }
    Ok(())
}
