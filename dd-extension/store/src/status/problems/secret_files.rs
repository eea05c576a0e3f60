//! Problems with a node's password, token and secret files.

use super::{Diagnosis, ProblemKind};

impl Diagnosis<'_> {
    pub(super) fn check_secret_files(&mut self) {
        let (status, local) = (self.status, self.local());
        for warning in &status.secret_file_warnings {
            let remedy = "Keep only secrets in that file, each on one line and none starting with \
                #, and reload it";
            let problem = self.report(ProblemKind::SecretFile, warning.clone(), remedy);
            problem.node = Some(local.clone());
            problem.command = Some("dd-node renew".to_owned());
        }
    }
}
