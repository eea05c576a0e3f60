//! Nodes that obtain their certificates with an enrolment token.

use std::path::Path;
use std::time::Duration;

use dd_extension::{Authority, TokenOptions};
use dd_testkit::free_address;

use crate::program::{Program, run};

/// Writes `text` to the file `name` in `folder`, and returns its path.
fn file(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Creates a certificate authority, and returns it with the paths of its certificate and key.
fn authority(folder: &Path) -> (Authority, [String; 2]) {
    let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
    let (certificate, key) = authority.to_pem();
    let files = [("ca.pem", certificate), ("ca.key", key)];
    (
        authority,
        files.map(|(name, text)| file(folder, name, &text)),
    )
}

#[test]
fn certificates_are_served_before_there_is_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, [certificate, key]) = authority(folder.path());
    let options = TokenOptions::new("pod-*".parse().unwrap());
    let token = authority.token(options).unwrap().as_str().to_owned();
    let [own, other, service] = [(); 3].map(|()| free_address().unwrap().to_string());
    // Neither node can bootstrap the cluster without the other.
    let seeds = format!("{own},{other}");
    let alike = ["--in-memory", "--nodes", "2", "--seed", &seeds].map(str::to_owned);
    let a = ["--listen", &own, "--node", "a", "--enrolment", &service];
    let a = [&a[..], &["--authority", &certificate, &key]].concat();
    let pod = ["--listen", &other, "--enrol", &service, "--token", &token];
    let started = [a, pod.to_vec()].map(|arguments| {
        let arguments = arguments.into_iter().map(str::to_owned);
        let arguments: Vec<String> = alike.iter().cloned().chain(arguments).collect();
        std::thread::spawn(move || {
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            Program::start(&arguments)
        })
    });
    let [a, mut pod] = started.map(|node| node.join().unwrap());
    assert!(a.first.starts_with("ok a of shop"), "{}", a.first);
    pod.ask_until("members", |members| members.matches(" up ").count() == 2);
}

mod slow {
    use super::*;

    #[test]
    fn pods_with_random_names_join_with_a_token_and_an_address() {
        let folder = tempfile::tempdir().unwrap();
        let (authority, [certificate, key]) = authority(folder.path());
        let token = |names: &str, valid_for: Duration| {
            let options = TokenOptions::new(names.parse().unwrap()).valid_for(valid_for);
            authority.token(options).unwrap().as_str().to_owned()
        };
        let minute = Duration::from_secs(60);
        let pods = token("pod-*", minute);

        let own = ["--authority", &certificate, &key, "--node", "a"];
        let serves = ["--nodes=1", "--in-memory", "--enrolment", "127.0.0.1:0"];
        let mut a = Program::first(&[&own[..], &serves].concat());
        assert!(a.first.starts_with("ok a of shop listens at "));
        let printed = a.line();
        let service = printed.strip_prefix("enrolment ").unwrap().to_owned();

        let join = |invitation: &str, token: &str| {
            [
                "--in-memory",
                "--enrol",
                &service,
                "--token",
                token,
                invitation,
            ]
            .map(str::to_owned)
        };
        let seed = format!("--seed={}", a.address());
        let enrol = |token: &str| join(&seed, token);
        let arguments = join(&a.invite(), &pods);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut one = Program::start(&arguments);
        let with_file = [
            "--token-file",
            &file(folder.path(), "token", &pods),
            "--node",
            "pod-x",
        ]
        .map(str::to_owned);
        let other = ["--in-memory", "--enrol", &service, &a.invite()];
        let with_file: Vec<&str> = with_file.iter().map(String::as_str).collect();
        let mut other = Program::start(&[&other[..], &with_file].concat());
        assert!(one.first.starts_with("ok pod-"), "{}", one.first);
        assert!(other.first.starts_with("ok pod-x of shop "));
        other.ask_until("members", |members| {
            members.starts_with("ok 3 members: a up ") && members.matches(" up ").count() == 3
        });
        assert_eq!(one.ask("add hits 3"), "ok 3");
        other.ask_until("get hits", |hits| hits == "ok pn_counter 3");

        // A node that holds the certificate authority can renew its own certificate. An enrolled node
        // can't renew with its token, because the service refuses the name of a live member.
        let renewed = a.ask("renew");
        assert!(renewed.starts_with("ok valid for "), "{renewed}");
        a.ask_until("members", |members| members.contains("pod-x up "));
        let refused = other.ask("renew");
        assert!(
            refused.starts_with("error ") && refused.contains("pod-x is already running"),
            "{refused}"
        );

        // A token that generates a new name each time is refused too, without contacting the service.
        let refused = one.ask("renew");
        assert!(
            refused.starts_with("error ") && refused.contains("restart the node with a new token"),
            "{refused}"
        );

        // Each refusal gives the reason and a remedy.
        let mut chars: Vec<char> = pods.chars().collect();
        let at = chars.len() - 20;
        chars[at] = if chars[at] == 'A' { 'B' } else { 'A' };
        let cases = [
            (
                enrol(&chars.iter().collect::<String>()).to_vec(),
                "token was modified",
            ),
            (enrol(&token("*", Duration::ZERO)).to_vec(), "has expired"),
            (enrol("ddjoin_").to_vec(), "invalid token"),
            (
                [&enrol(&pods)[..], &["--node".to_owned(), "b".to_owned()]].concat(),
                "valid for pod-*",
            ),
            (
                [
                    &enrol(&pods)[..],
                    &["--node".to_owned(), "pod-x".to_owned()],
                ]
                .concat(),
                "pod-x is already running",
            ),
        ];
        for (arguments, why) in cases {
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            let (success, stderr) = run(&arguments);
            assert!(!success && stderr.contains(why), "{why}: {stderr}");
        }
        // A token for one name is single-use, even after that node has left.
        let once = join(&a.invite(), &token("b", minute));
        let once: Vec<&str> = once.iter().map(String::as_str).collect();
        let mut b = Program::start(&once);
        assert!(b.first.starts_with("ok b of shop "));
        assert_eq!(b.ask("leave"), "ok left");
        assert!(b.end().success());
        let (success, stderr) = run(&once);
        assert!(!success && stderr.contains("already been used"), "{stderr}");
    }
}
