//! Recognizes secrets that a person has made up: passphrases, and words repeated until they are long enough.
//!
//! Only a new cluster and a rotation check this. Reading a secret does not, so that running clusters keep theirs.

use super::ClusterSecret;

/// The longest unit whose repetition is refused, in characters. It fits twice into the shortest secret.
const UNIT_CHARS_MAX: usize = 16;

/// The reason why a secret is refused for a new cluster or a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WeakSecret {
    /// The secret contains white space, as a passphrase does.
    #[error(
        "the given secret contains white space, so it could be guessed: use a random secret, such as the output of \
         `openssl rand -hex 32`"
    )]
    WhiteSpace,
    /// The secret only repeats a unit of at most 16 characters.
    #[error(
        "the given secret only repeats a few characters, so it could be guessed: use a random secret, such as the \
         output of `openssl rand -hex 32`"
    )]
    Repetition,
}

impl ClusterSecret {
    /// Checks that a new cluster would accept this secret. Passing does not prove that the secret is random.
    ///
    /// # Errors
    /// The secret contains white space, or only repeats a unit of at most 16 characters.
    pub fn check_strength(&self) -> Result<(), WeakSecret> {
        let chars: Vec<char> = self.text.chars().collect();
        if chars.iter().any(|char| char.is_whitespace()) {
            return Err(WeakSecret::WhiteSpace);
        }
        if (1..=UNIT_CHARS_MAX).any(|unit_chars| has_period(&chars, unit_chars)) {
            return Err(WeakSecret::Repetition);
        }
        Ok(())
    }
}

/// True if each character equals the one `period` places before it. The last repetition may be incomplete.
fn has_period(chars: &[char], period: usize) -> bool {
    chars.iter().skip(period).zip(chars).all(|(later, earlier)| later == earlier)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::SecretSource;

    fn check(text: &str) -> Result<(), WeakSecret> {
        ClusterSecret::from_text(text, SecretSource::Environment).unwrap().check_strength()
    }

    #[test]
    fn a_repeated_unit_is_weak() {
        let incomplete = "password1".repeat(3) + "passw";
        for text in ["x".repeat(40), "changeme".repeat(4), "0123456789abcdef".repeat(2), "пароль".repeat(6), incomplete]
        {
            assert_eq!(check(&text), Err(WeakSecret::Repetition), "{text}");
        }
    }

    #[test]
    fn white_space_inside_a_secret_is_weak() {
        for space in [" ", "\u{a0}", "\u{3000}"] {
            assert_eq!(check(&format!("correct{space}horse-battery-staple-again")), Err(WeakSecret::WhiteSpace));
        }
    }

    #[test]
    fn other_secrets_pass() {
        let padded = format!("  {}\n", ClusterSecret::generate().to_text());
        let words = "words-without-spaces-are-not-looked-up".to_owned();
        for text in [padded, words, "0123456789abcdefg".repeat(2), "x".repeat(39) + "y"] {
            assert_eq!(check(&text), Ok(()), "{text}");
        }
    }
}
