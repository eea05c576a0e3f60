//! Problems with a node's credentials files.

use super::{Diagnosis, ProblemKind};

impl Diagnosis<'_> {
    pub(super) fn check_secret_files(&mut self) {
        let (status, local) = (self.status, self.local());
        for warning in &status.secret_file_warnings {
            let remedy = "Keep only secrets in that file, each on one line with nothing around it \
                and none starting with #, and reload it";
            let problem = self.report(ProblemKind::SecretFile, warning.clone(), remedy);
            problem.node = Some(local.clone());
            problem.command = Some("dd-node renew".to_owned());
        }
        for (path, secrets) in &status.two_secrets {
            let path = path.display();
            let problem = match secrets.prose_line {
                Some(line) => self.report(
                    ProblemKind::GuessableSecret,
                    format!(
                        "line {line} of {path} looks like prose or a comment, but is accepted as \
                         a second secret"
                    ),
                    "Anyone who knows that line has access. Unless it is a passphrase that is \
                     being rotated, delete it on every node and reload the file",
                ),
                None => self.report(
                    ProblemKind::TwoSecrets,
                    format!("{path} has two secrets, and either is accepted"),
                    "When the rotation is complete, delete the old one and reload the file",
                ),
            };
            problem.node = Some(local.clone());
            problem.command = Some("dd-node renew".to_owned());
        }
    }
}
