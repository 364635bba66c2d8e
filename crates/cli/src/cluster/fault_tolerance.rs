//! Describes a cluster's fault tolerance: which node failures it survives, and which it does not.

/// A node that votes on the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Voter {
    pub(crate) name: String,
    /// True if the node answers.
    pub(crate) is_live: bool,
    /// True if the node stores its part of the log in a data directory, so that it keeps its vote over a restart.
    pub(crate) has_data: bool,
}

/// Describes the failures that a cluster of these voters and workers does not survive, in sentences without full stops.
pub(crate) fn cannot_survive(voters: &[Voter], workers: &[String]) -> Vec<String> {
    let mut sentences = vec![describe_voter_risk(voters)];
    sentences.extend(describe_volatile_voters(voters));
    sentences.extend(describe_worker_risk(workers));
    sentences
}

/// The number of voters in a majority.
fn majority(voters: &[Voter]) -> usize {
    voters.len() / 2 + 1
}

fn describe_voter_risk(voters: &[Voter]) -> String {
    let all = names(voters, |_| true);
    let live = voters.iter().filter(|voter| voter.is_live).count();
    let tolerance = live.checked_sub(majority(voters));
    match (voters, tolerance) {
        ([], _) => "there is no voter: no task is scheduled until a scheduler is started".to_owned(),
        (_, None) => {
            let (answer, missing) = (if live == 1 { "answers" } else { "answer" }, majority(voters) - live);
            let down = voters.len() - live;
            let condition = match (missing, down) {
                (1, 1) => format!("{} is back", names(voters, |voter| !voter.is_live)),
                (1, _) => format!("one of {} is back", names(voters, |voter| !voter.is_live)),
                _ => format!("{} of {} are back", number_word(missing), names(voters, |voter| !voter.is_live)),
            };
            format!("{live} of {} voters {answer}: no task is scheduled until {condition}", voters.len())
        }
        ([only], Some(_)) if only.has_data => {
            format!("if {all} is lost, the cluster stops until {all} is started again with its data directory")
        }
        ([_], Some(_)) => format!(
            "if {all} is lost, jobs of connected clients continue once a scheduler is started again; detached jobs \
             and datasets are lost"
        ),
        (_, Some(tolerance)) if live == voters.len() => match tolerance {
            0 => format!("the loss of any one of {all} stops the cluster until it is back"),
            _ => format!(
                "survives the loss of any {} of {all}; not of {} at a time",
                number_word(tolerance),
                number_word(tolerance + 1)
            ),
        },
        (_, Some(tolerance)) => {
            let down = voters.len() - live;
            let (is, down) = (if down == 1 { "is" } else { "are" }, number_word(down));
            let down = format!("{} {is} down, {down} of the voters {all}", names(voters, |voter| !voter.is_live));
            match tolerance {
                0 => format!("{down}: the loss of another one stops the cluster until one is back"),
                1 => format!("{down}: survives the loss of another one; not of two at a time"),
                _ => format!(
                    "{down}: survives the loss of {} others; not of {}",
                    number_word(tolerance),
                    number_word(tolerance + 1)
                ),
            }
        }
    }
}

/// Warns if so many voters keep their log only in memory that stopping them would lose it.
fn describe_volatile_voters(voters: &[Voter]) -> Option<String> {
    let in_memory = voters.iter().filter(|voter| !voter.has_data).count();
    // Permanently losing this many voters makes a majority impossible.
    let fatal = voters.len() - majority(voters).min(voters.len()) + 1;
    (voters.len() > 1 && in_memory >= fatal).then(|| {
        let volatile = names(voters, |voter| !voter.has_data);
        let selection = if in_memory == fatal { volatile } else { format!("{} of {volatile}", number_word(fatal)) };
        format!(
            "a voter without a data directory does not come back once it is stopped: if {selection} {}, detached \
             jobs and datasets are lost",
            if fatal == 1 { "is" } else { "are" }
        )
    })
}

fn describe_worker_risk(workers: &[String]) -> Option<String> {
    match workers {
        [] => Some("there is no worker: nothing runs until one joins".to_owned()),
        [only] => Some(format!("{only} is the only worker: if it is lost, nothing runs until another one joins")),
        _ => None,
    }
}

fn names(voters: &[Voter], selection: impl Fn(&Voter) -> bool) -> String {
    voters.iter().filter(|voter| selection(voter)).map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn number_word(number: usize) -> String {
    match number {
        1 => "one".to_owned(),
        2 => "two".to_owned(),
        3 => "three".to_owned(),
        4 => "four".to_owned(),
        5 => "five".to_owned(),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses voters such as `A b C-`. A capital letter has a data directory, and a trailing `-` means that it is down.
    fn voters(text: &str) -> Vec<Voter> {
        let voters = text.split_whitespace().map(|voter| {
            let name = voter.trim_end_matches('-');
            Voter {
                name: name.to_uppercase(),
                is_live: name == voter,
                has_data: name.chars().all(|letter| letter.is_ascii_uppercase()),
            }
        });
        voters.collect()
    }

    fn describe(text: &str) -> Vec<String> {
        cannot_survive(&voters(text), &["w".to_owned(), "x".to_owned()])
    }

    #[test]
    fn a_single_voter_is_a_single_point_of_failure() {
        assert_eq!(describe(""), ["there is no voter: no task is scheduled until a scheduler is started"]);
        assert_eq!(
            describe("a"),
            ["if A is lost, jobs of connected clients continue once a scheduler is started again; detached jobs \
                 and datasets are lost"]
        );
        assert_eq!(describe("A"), ["if A is lost, the cluster stops until A is started again with its data directory"]);
        assert_eq!(describe("A-"), ["0 of 1 voters answer: no task is scheduled until A is back"]);
    }

    #[test]
    fn three_voters_survive_the_loss_of_one() {
        assert_eq!(describe("A B C"), ["survives the loss of any one of A, B, C; not of two at a time"]);
        assert_eq!(
            describe("A B C-"),
            ["C is down, one of the voters A, B, C: the loss of another one stops the cluster until one is back"]
        );
        assert_eq!(describe("A B- C-"), ["1 of 3 voters answers: no task is scheduled until one of B, C is back"]);
        assert_eq!(describe("A- B- C-"), ["0 of 3 voters answer: no task is scheduled until two of A, B, C are back"]);
    }

    #[test]
    fn five_voters_survive_the_loss_of_two() {
        assert_eq!(describe("A B C D E"), ["survives the loss of any two of A, B, C, D, E; not of three at a time"]);
        assert_eq!(
            describe("A B C D E-"),
            ["E is down, one of the voters A, B, C, D, E: survives the loss of another one; not of two at a time"]
        );
        assert_eq!(
            describe("A B C D- E-"),
            [
                "D, E are down, two of the voters A, B, C, D, E: the loss of another one stops the cluster until one is back"
            ]
        );
        assert_eq!(
            describe("A B C- D- E-"),
            ["2 of 5 voters answer: no task is scheduled until one of C, D, E is back"]
        );
    }

    #[test]
    fn an_even_voter_count_during_reconfiguration_is_described() {
        assert_eq!(describe("A B"), ["the loss of any one of A, B stops the cluster until it is back"]);
        assert_eq!(describe("A B-"), ["1 of 2 voters answers: no task is scheduled until B is back"]);
        assert_eq!(describe("A B C D"), ["survives the loss of any one of A, B, C, D; not of two at a time"]);
    }

    #[test]
    fn voters_without_a_data_directory_are_listed_if_they_endanger_the_majority() {
        let describe_volatile_voters = |text| describe(text).get(1).cloned();
        assert_eq!(describe_volatile_voters("A B c"), None);
        assert_eq!(describe_volatile_voters("A B C d e"), None);
        let lost = |selection| {
            Some(format!(
                "a voter without a data directory does not come back once it is stopped: if {selection}, \
                 detached jobs and datasets are lost"
            ))
        };
        assert_eq!(describe_volatile_voters("A b c"), lost("B, C are"));
        assert_eq!(describe_volatile_voters("a b c"), lost("two of A, B, C are"));
        assert_eq!(describe_volatile_voters("a b c d e"), lost("three of A, B, C, D, E are"));
        assert_eq!(describe_volatile_voters("A b"), lost("B is"));
    }

    #[test]
    fn a_single_worker_or_no_worker_is_reported() {
        let describe_worker_risk = |workers: &[&str]| {
            let workers: Vec<String> = workers.iter().map(|&name| name.to_owned()).collect();
            cannot_survive(&voters("A B C"), &workers).get(1).cloned()
        };
        assert_eq!(describe_worker_risk(&["w", "x"]), None);
        assert!(describe_worker_risk(&["w"]).unwrap().starts_with("w is the only worker: if it is lost, nothing runs"));
        assert_eq!(describe_worker_risk(&[]).unwrap(), "there is no worker: nothing runs until one joins");
    }
}
