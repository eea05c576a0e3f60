//! Quotes the arguments of the commands that messages suggest.

use std::borrow::Cow;

/// Quotes `word` for a shell, if necessary.
pub fn shell_quote(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:,@%={}".contains(c);
    // Shells expand `{a,b}` and `{1..3}`, and zsh expands a leading `=`.
    let is_list = word.contains('{') && (word.contains(',') || word.contains(".."));
    let expands = is_list || word.starts_with('=');
    match !word.is_empty() && !expands && word.chars().all(is_plain) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_a_shell_would_change_are_quoted() {
        for word in ["user:{42}", "a=b", "a,b", "a..b"] {
            assert_eq!(shell_quote(word), word);
        }
        for word in ["{a,b}", "x{1..3}", "=ls", "$HOME", "a b", ""] {
            assert_eq!(shell_quote(word), format!("'{word}'"));
        }
    }
}
