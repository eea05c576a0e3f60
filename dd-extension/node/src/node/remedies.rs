//! The admin commands that fix the problems in a status.
//!
//! Messages name both the option and the Rust call. A problem's `command` can't, because operators
//! paste it into a shell.

use serde_json::Value;

/// Replaces the Rust call of each problem in the JSON form of a status with an admin command.
pub(crate) fn use_admin_commands(status: &mut Value) {
    let problems = status.get_mut("problems").and_then(Value::as_array_mut);
    for problem in problems.into_iter().flatten() {
        if problem["command"].is_string()
            && let Some(command) = admin_command(problem)
        {
            problem["command"] = command.into();
        }
    }
}

fn admin_command(problem: &Value) -> Option<String> {
    Some(match problem["kind"].as_str()? {
        "member_down" => format!("dd-node remove {}", problem["node"].as_str()?),
        "set_aside" => "dd-node merge-aside".to_owned(),
        "certificate_ended" | "certificate_ends_soon" => "dd-node renew".to_owned(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use dd_store::ProblemKind;
    use serde_json::json;

    use super::*;

    #[test]
    fn problems_with_a_rust_call_get_an_admin_command() {
        for (kind, command) in [
            (ProblemKind::MemberDown, "dd-node remove b"),
            (ProblemKind::SetAside, "dd-node merge-aside"),
            (ProblemKind::CertificateEnded, "dd-node renew"),
            (ProblemKind::CertificateEndsSoon, "dd-node renew"),
        ] {
            let mut status = json!({ "problems": [
                { "kind": kind, "node": "b", "command": "a Rust call" },
                { "kind": kind, "node": "b", "command": null },
            ] });
            use_admin_commands(&mut status);
            assert_eq!(status["problems"][0]["command"], command);
            assert!(status["problems"][1]["command"].is_null());
        }
    }
}
