//! Secret rotation: check that no member would be locked out, store the new secret, announce it, and wait for the
//! members to confirm. The order matters: the secret is on disk before any node uses it.

use std::path::{Path, PathBuf};

use starling_link::{Hello, NodeStatus, question};
use starling_runtime::mesh::{AccessReport, Member};
use starling_runtime::secret::{ClusterSecret, SecretError, default_path};
use tokio::time::timeout;

use super::confirmation::{CONFIRM_TIMEOUT, Confirmation, MemberProblem, ReportFailure, poll_members};
use super::{AccessControl, AccessError, may_lead};

/// The options of [`AccessControl::rotate_secret`].
#[derive(Clone, Debug, Default)]
pub struct RotateOptions {
    new_secret_file: Option<PathBuf>,
    force: bool,
}

impl RotateOptions {
    /// Reads the new secret from this file, creating it if necessary. By default a secret is generated.
    #[must_use]
    pub fn new_secret_file(mut self, path: impl Into<PathBuf>) -> RotateOptions {
        self.new_secret_file = Some(path.into());
        self
    }

    /// Rotates even if members or voters are unreachable. They are locked out until they are given the new secret.
    #[must_use]
    pub fn force(mut self, force: bool) -> RotateOptions {
        self.force = force;
        self
    }
}

/// The outcome of a rotation.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Rotation {
    /// The file on this machine that holds the new secret.
    pub file: PathBuf,
    /// True if `file` is the old secret's file, whose former content is now in `FILE.previous`.
    pub is_in_place: bool,
    /// The members' answers.
    pub confirmation: Confirmation,
}

impl AccessControl {
    /// Replaces the cluster's secret without interrupting jobs. Connected nodes and clients receive the new secret or a
    /// renewed ticket. The old secret and all other tickets are rejected from then on.
    ///
    /// Unless the options name a file, the new secret is first written to `FILE.new-XXXXXXXX` next to the old one, or
    /// else in `~/.config/starling`. This temporary file is removed only after the old file is replaced, so the secret
    /// can be recovered from it if this call is cancelled or the process is killed.
    ///
    /// # Errors
    /// This node lacks the secret, a member would be locked out, or the new secret is weak or cannot be stored. Members that
    /// fail after the announcement are not an error, but are listed in the outcome.
    pub async fn rotate_secret(&self, options: RotateOptions) -> Result<Rotation, AccessError> {
        let old = self.secret("rotating the secret")?;
        let missing = self.check_members(options.force).await?;
        let (new, new_file) = match &options.new_secret_file {
            Some(path) => ClusterSecret::create(path).map(|(new, _)| (new, path.clone())),
            None => store_new_secret(old.file()),
        }
        .map_err(AccessError::NewSecret)?;
        new.check_strength()?;
        self.mesh.rotate_secret(&new)?;

        let authority = new.authority();
        let has_new_secret = |report: &AccessReport| report.authority == authority;
        let mut members = self.members();
        members.retain(|member| missing.iter().all(|missing| missing.node != member.node));
        let mut confirmation =
            Confirmation::of(poll_members(&self.mesh, members, CONFIRM_TIMEOUT, &has_new_secret).await);
        confirmation.unconfirmed.extend(missing);
        let saved = async {
            let mut local_report = self.mesh.access_report();
            while !has_new_secret(&local_report) {
                local_report = self.mesh.access_changed(&local_report).await;
            }
        };
        // After a timeout, the old file does not count as replaced.
        let _ = timeout(CONFIRM_TIMEOUT, saved).await;
        if self.mesh.secret().as_ref() != Some(&new) {
            return Err(AccessError::Overtaken);
        }

        let replaced = old.file().filter(|path| ClusterSecret::read(path).is_ok_and(|stored| stored == new));
        if replaced.is_some() && options.new_secret_file.is_none() {
            // If removal fails, the leftover copy has the same permissions as the secret file.
            let _ = std::fs::remove_file(&new_file);
        }
        Ok(Rotation { file: replaced.map_or(new_file, Path::to_owned), is_in_place: replaced.is_some(), confirmation })
    }

    /// Fails if a member or voter would miss a rotation. With `force`, returns those that cannot be reached.
    async fn check_members(&self, force: bool) -> Result<Vec<MemberProblem>, AccessError> {
        let (mut missing, mut reachable) = (Vec::new(), Vec::new());
        for (member, answer) in poll_members(&self.mesh, self.members(), CONFIRM_TIMEOUT, &|_| true).await {
            match answer {
                Ok(_) => reachable.push(member),
                Err(reason) => missing.push(MemberProblem::of(&member, &reason)),
            }
        }
        if let Some(member) = reachable.iter().min_by_key(|member| !may_lead(member)) {
            for absent in self.absent_voters(member).await {
                if missing.iter().all(|listed| listed.node != absent.node) {
                    missing.push(absent);
                }
            }
        }
        if missing.is_empty() || force { Ok(missing) } else { Err(AccessError::Unreachable(missing)) }
    }

    /// Returns the voters that have left the mesh but are expected back. A member that cannot lead knows only the last
    /// leader.
    async fn absent_voters(&self, peer: &Member) -> Vec<MemberProblem> {
        let voters: Vec<_> = match question::ask(&self.mesh, peer.node, &Hello::Status).await {
            Ok(NodeStatus { quorum: Some(quorum), .. }) => {
                quorum.away.into_iter().map(|voter| (voter.node, voter.name)).collect()
            }
            Ok(status) => status.leader.into_iter().map(|node| (node, "the scheduler".to_owned())).collect(),
            Err(error) => {
                return vec![MemberProblem {
                    node: peer.node,
                    name: peer.info.name.clone(),
                    problem: error.to_string(),
                }];
            }
        };
        let absent = voters.into_iter().filter(|(node, _)| self.mesh.member(*node).is_none());
        absent.map(|(node, name)| MemberProblem { node, name, problem: ReportFailure::Down.to_string() }).collect()
    }
}

/// Writes a new secret to a file next to the old one, or else next to the user's default secret file.
fn store_new_secret(old: Option<&Path>) -> Result<(ClusterSecret, PathBuf), SecretError> {
    let create_beside = |path: &Path| {
        let path = path.with_added_extension(format!("new-{:08x}", rand::random::<u32>()));
        ClusterSecret::create(&path).map(|(new, _)| (new, path))
    };
    match old.map(create_beside) {
        Some(Ok(stored)) => Ok(stored),
        _ => create_beside(&default_path().ok_or(SecretError::NoHome)?),
    }
}
