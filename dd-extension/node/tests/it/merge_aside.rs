//! The `merge-aside` subcommand.

use crate::fast;
use crate::program::command;

#[test]
fn the_status_names_a_command_that_merges_a_set_aside_file() {
    let [previous, data] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [previous_path, path] = [&previous, &data].map(|folder| folder.path().to_str().unwrap());
    let mut a = fast("a", &["--nodes=1", "--data", previous_path]);
    a.answers(&[("add hits 3", "ok 3"), ("quit", "ok bye")]);
    assert!(a.end().success());
    let file = dd_extension::verify(previous.path()).unwrap().file;
    std::fs::copy(file, data.path().join("aside-00000001.dd")).unwrap();

    let mut a = fast("a", &["--nodes=1", "--data", path]);
    a.answers(&[("add hits 4", "ok 4"), ("persist", "ok persisted")]);
    let ask = |words: &[&str]| {
        let output = command(words).args(["--data", path]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(ask(&["status"]).contains("dd-node merge-aside --data"));
    let refusal = a.ask("leave");
    assert!(refusal.contains("merge-aside"), "{refusal}");
    assert_eq!(ask(&["merge-aside", "--dry-run"]), "hits\n");
    assert_eq!(a.ask("get hits"), "ok pn_counter 4");
    assert_eq!(ask(&["merge-aside"]), "hits\n");
    assert_eq!(a.ask("get hits"), "ok pn_counter 7");
    assert!(!ask(&["status"]).contains("merge-aside"));
}
