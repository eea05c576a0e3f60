//! Merges options from environment variables and the config file into the command line.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use clap::error::{ErrorKind, Result};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, FromArgMatches as _};
use dd_gossip::quoting::{NOT_SHOWN, may_be_secret, quotable};
use dd_options::text::{HAS_INVISIBLE, is_invisible, read_text, trim_invisible};
use dd_options::variables::{PREFIX, inside_quotes, is_kubernetes_variable, parse_flag};
use toml::{Table, Value};

use super::options::Args;
use super::removed;
use crate::error::Failure;
use crate::process::output::print_error;

/// Path of the configuration file that the packages install.
pub(crate) const DEFAULT_CONFIG: &str = "/etc/dd-node/dd-node.toml";
/// The option that names the config file.
const CONFIG: &str = "config";
const DATA: &str = "data";
const IN_MEMORY: &str = "in-memory";

/// The options from one source (environment or config file), keyed by long name.
struct OptionSource {
    name: String,
    values: BTreeMap<String, Vec<String>>,
}

/// Parses `arguments` together with the options from `environment` and the config file.
///
/// Arguments take precedence over environment variables, which take precedence over the file.
pub(crate) fn matches(
    command: &Command,
    arguments: &[OsString],
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<ArgMatches> {
    let first = command.clone().ignore_errors(true);
    let Ok(given) = first.try_get_matches_from(arguments) else {
        // Help was requested. Show the variable names, but hide their values, which may be secrets.
        let shown = command.clone().mut_args(|arg| match variable(&arg) {
            Some(name) => arg.env(name).hide_env_values(true),
            None => arg,
        });
        return shown.try_get_matches_from(arguments);
    };
    if given.subcommand_name().is_some() {
        // The environment and the file configure a node, and a subcommand does not run one.
        return command.clone().try_get_matches_from(arguments);
    }
    removed::check_arguments(arguments).map_err(|why| invalid(format_args!("{why}")))?;
    // Argument groups and value counts are only available after `build`.
    let mut built = command.clone();
    built.build();
    let built = &built;
    let mut environment = from_environment(built, environment)?;
    let file = given.get_raw(CONFIG).and_then(|mut file| file.next_back());
    let named = environment.values.get(CONFIG).and_then(|file| file.first());
    let file = file.map(Path::new).or(named.map(Path::new));
    let file = file.map(|file| from_file(built, file)).transpose()?;
    if given.value_source(DATA) != Some(ValueSource::CommandLine) {
        override_data_variable(&mut environment, file.as_ref());
    }

    let mut taken: Vec<&Arg> = options(built)
        .filter(|arg| given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine))
        .collect();
    let mut all = arguments.to_vec();
    let (mut sources, mut secrets) = (Vec::new(), Vec::new());
    let mut turned_off = Vec::new();
    for source in [Some(environment), file].into_iter().flatten() {
        let values = source.values.values().flatten();
        secrets.extend(values.filter(|it| may_be_secret(it)).cloned());
        let mut added = Vec::new();
        for (name, values) in &source.values {
            let Some(arg) = option(built, name) else {
                continue;
            };
            if is_flag(arg) && values.is_empty() {
                // A flag that is off conflicts with nothing.
                turned_off.push(arg);
            } else if !turned_off.contains(&arg)
                && !taken.iter().any(|other| excludes(built, arg, other))
            {
                let at = all.len().min(1);
                all.splice(at..at, as_arguments(arg, name, values));
                added.push(arg);
            }
        }
        if !added.is_empty() {
            let names = added.iter().filter_map(|arg| arg.get_long());
            let names: Vec<String> = names.map(|name| format!("--{name}")).collect();
            sources.push(format!("{} from {}", names.join(", "), source.name));
        }
        taken.extend(added);
    }
    command.clone().try_get_matches_from(all).map_err(|error| {
        if sources.is_empty() || !error.use_stderr() {
            return error;
        }
        let mut text = error.render().to_string();
        for secret in secrets {
            text = text.replace(&secret, NOT_SHOWN);
        }
        let text = text.strip_prefix("error: ").unwrap_or(&text);
        let text = format!(
            "{}\n\nOptions set outside the command line: {}\n",
            text.trim_end(),
            sources.join("; ")
        );
        clap::Error::raw(error.kind(), text)
    })
}

/// Lets `in-memory` in the `environment` or the `file` override the variable for the data
/// directory, which the container image always sets.
fn override_data_variable(environment: &mut OptionSource, file: Option<&OptionSource>) {
    let in_file = file.and_then(|file| file.values.get(IN_MEMORY));
    let in_memory = environment.values.get(IN_MEMORY).or(in_file);
    if in_memory.is_some_and(|on| !on.is_empty()) && environment.values.remove(DATA).is_some() {
        print_error(format_args!(
            "not using {PREFIX}DATA, because --{IN_MEMORY} is set"
        ));
    }
}

/// The unparsed values of all options of a node, by long name.
type RawValues = BTreeMap<String, Vec<OsString>>;

fn node_command() -> Command {
    Args::augment_args(Command::new("dd-node"))
}

/// Parses the options `arguments`, the environment and the config file as a starting node does.
/// An error is a single line.
pub(crate) fn parse_node(
    arguments: impl Iterator<Item = OsString>,
) -> Result<(Args, RawValues), Failure> {
    let arguments: Vec<_> = ["dd-node".into()].into_iter().chain(arguments).collect();
    let parsed = matches(&node_command(), &arguments, std::env::vars_os())
        .and_then(|matches| Ok((Args::from_arg_matches(&matches)?, raw_values(&matches))));
    parsed.map_err(|error| {
        let text = error.to_string();
        let parts: Vec<String> = (text.trim_start_matches("error: ").split("\n\n"))
            .filter(|part| !part.starts_with("Usage:") && !part.starts_with("For more information"))
            .map(|part| part.lines().map(str::trim).collect::<Vec<_>>().join(" "))
            .collect();
        parts.join(". ").into()
    })
}

/// Extracts the values of a node's options from `matches`.
pub(crate) fn raw_values(matches: &ArgMatches) -> RawValues {
    let entry = |arg: &Arg| {
        let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        let values = values.map(OsStr::to_owned).collect();
        Some((arg.get_long()?.to_owned(), values))
    };
    node_command().get_arguments().filter_map(entry).collect()
}

/// Returns true if `one` and `other` are the same option or conflict with each other.
fn excludes(command: &Command, one: &Arg, other: &Arg) -> bool {
    let conflicts = |one, other: &Arg| {
        let all = command.get_arg_conflicts_with(one);
        all.iter().any(|arg| arg.get_id() == other.get_id())
    };
    let share_exclusive_group = command.get_groups().cloned().any(|mut group| {
        let has = |arg: &Arg| group.get_args().any(|id| id == arg.get_id());
        has(one) && has(other) && !group.is_multiple()
    });
    one.get_id() == other.get_id()
        || share_exclusive_group
        || conflicts(one, other)
        || conflicts(other, one)
}

/// Returns all options except those that print and exit, such as `--help`.
fn options(command: &Command) -> impl Iterator<Item = &Arg> {
    let all = command.get_arguments();
    all.filter(|arg| arg.get_action().takes_values() || is_flag(arg))
}

fn option<'c>(command: &'c Command, name: &str) -> Option<&'c Arg> {
    options(command).find(|arg| arg.get_long() == Some(name))
}

fn variable(arg: &Arg) -> Option<String> {
    let name = arg.get_long()?.replace('-', "_").to_uppercase();
    Some(format!("{PREFIX}{name}"))
}

fn is_flag(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::SetTrue)
}

fn takes_several(arg: &Arg) -> bool {
    let max_values = arg.get_num_args().map_or(1, |range| range.max_values());
    max_values > 1 || matches!(arg.get_action(), ArgAction::Append)
}

fn as_arguments(arg: &Arg, name: &str, values: &[String]) -> Vec<OsString> {
    let option = || OsString::from(format!("--{name}"));
    let one = |value: &String| OsString::from(format!("--{name}={value}"));
    if is_flag(arg) {
        return values.iter().map(|_| option()).collect();
    }
    if arg
        .get_num_args()
        .is_some_and(|range| range.max_values() > 1)
    {
        return [option()]
            .into_iter()
            .chain(values.iter().map(OsString::from))
            .collect();
    }
    values.iter().map(one).collect()
}

/// Collects the options from environment variables. Ignores empty variables, which are common in
/// the environment files of services.
fn from_environment(
    command: &Command,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<OptionSource> {
    let mut values = BTreeMap::new();
    for (variable_name, value) in environment {
        let Some(variable_name) = variable_name
            .to_str()
            .filter(|name| name.starts_with(PREFIX))
        else {
            continue;
        };
        let is = |arg: &&Arg| variable(arg).is_some_and(|name| name == variable_name);
        let arg = options(command).find(is);
        let Some((arg, name)) = arg.and_then(|arg| Some((arg, arg.get_long()?))) else {
            removed::check_variable(variable_name, &value)
                .map_err(|why| invalid(format_args!("{why}")))?;
            if !is_kubernetes_variable(variable_name, &value) {
                print_error(format_args!(
                    "ignoring {variable_name}: no such option; see `dd-node --help`"
                ));
            }
            continue;
        };
        let Some(value) = value.to_str().map(str::trim) else {
            return Err(invalid(format_args!("{variable_name} is not valid UTF-8")));
        };
        let value = without_quotes(arg, variable_name, value);
        if value.is_empty() {
            continue;
        }
        let value = if is_flag(arg) {
            let is_on = parse_flag(value).ok_or_else(|| {
                invalid(format_args!(
                    "{variable_name}={}: expected true or false",
                    quotable(value, usize::MAX)
                ))
            })?;
            if is_on {
                vec![String::new()]
            } else {
                Vec::new()
            }
        } else if takes_several(arg) {
            list_items(arg, variable_name, value)
        } else {
            vec![value.to_owned()]
        };
        values.insert(name.to_owned(), value);
    }
    let name = "the environment".to_owned();
    Ok(OptionSource { name, values })
}

/// Splits a comma-separated list. Skips empty items, as a trailing comma leaves one, which as a
/// prefix would match every key.
fn list_items(arg: &Arg, variable_name: &str, list: &str) -> Vec<String> {
    let (empty, items): (Vec<_>, Vec<_>) =
        (list.split(',').map(str::trim)).partition(|item| item.is_empty());
    if !empty.is_empty() {
        print_error(format_args!(
            "{variable_name}: ignoring an empty item in the list"
        ));
    }
    let unquoted = |item| without_quotes(arg, variable_name, item).to_owned();
    items.into_iter().map(unquoted).collect()
}

/// Strips the quotes around `value`. Unlike a shell, Docker's `--env-file` keeps them.
///
/// The `--dev` secret and the name of an existing file keep their quotes, with a warning, because
/// there they may be intentional.
fn without_quotes<'v>(arg: &Arg, variable_name: &str, value: &'v str) -> &'v str {
    let Some(inner) = inside_quotes(value) else {
        return value;
    };
    if arg.get_long() == Some("dev") || Path::new(value).exists() {
        print_error(format_args!(
            "{variable_name}: the quotes are part of the value; remove them if that is not \
             intended"
        ));
        return value;
    }
    inner
}

/// Reads and parses the TOML config file at `path`.
pub(crate) fn read_file(path: &Path) -> Result<Table> {
    let name = path.display();
    let text = File::open(path).map_err(|error| invalid(format_args!("{name}: {error}")))?;
    let text = read_text(BufReader::new(text))
        .map_err(|error| invalid(format_args!("{name}: {error}")))?;
    parse_toml(&text).map_err(|(line, why)| invalid(format_args!("{name}, line {line}: {why}")))
}

/// Parses `text`, and ignores invisible characters around a line that TOML refuses because of them.
/// An error has the line's number, but does not quote it, because it may contain a secret.
fn parse_toml(text: &str) -> Result<Table, (usize, String)> {
    let mut lines: Vec<&str> = text.split('\n').collect();
    loop {
        let text = lines.join("\n");
        let error: toml::de::Error = match text.parse() {
            Ok(table) => return Ok(table),
            Err(error) => error,
        };
        let before = error.span().and_then(|span| text.get(..span.start));
        let index = before.map_or(0, |before| before.matches('\n').count());
        let line = &mut lines[index];
        if !line.contains(is_invisible) {
            return Err((index + 1, error.message().to_owned()));
        }
        if trim_invisible(line) == *line {
            return Err((index + 1, format!("{}. {HAS_INVISIBLE}", error.message())));
        }
        *line = trim_invisible(line);
    }
}

/// Returns the options on those lines of the config file at `path` that are valid by themselves.
#[cfg(unix)]
pub(crate) fn read_valid_lines(path: &Path) -> Table {
    let bytes = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .lines()
        .filter_map(|line| line.parse::<Table>().ok())
        .flatten()
        .collect()
}

/// Collects the options from the config file at `path`.
fn from_file(command: &Command, path: &Path) -> Result<OptionSource> {
    let name = path.display().to_string();
    let mut values = BTreeMap::new();
    for (key, value) in read_file(path)? {
        let Some(arg) = option(command, &key).filter(|_| key != CONFIG) else {
            removed::check_key(&key).map_err(|why| invalid(format_args!("{name}: {why}")))?;
            let hyphens = key.replace('_', "-");
            let hint = match option(command, &hyphens) {
                Some(_) if hyphens != key => format!("did you mean `{hyphens}`?"),
                _ => "see `dd-node --help`".to_owned(),
            };
            return Err(invalid(format_args!(
                "{name}: `{key}` is not a valid config file option; {hint}"
            )));
        };
        let mut texts = Vec::new();
        let all = match value {
            Value::Array(all) if takes_several(arg) => all,
            one => vec![one],
        };
        for value in all {
            match value {
                Value::Boolean(is_on) if is_flag(arg) => texts.extend(is_on.then(String::new)),
                Value::String(text) if !is_flag(arg) => texts.push(text),
                Value::Integer(n) if !is_flag(arg) => texts.push(n.to_string()),
                _ => {
                    let takes = if is_flag(arg) {
                        "true or false"
                    } else {
                        "a quoted string"
                    };
                    let several = if takes_several(arg) {
                        ", or a list of them"
                    } else {
                        ""
                    };
                    return Err(invalid(format_args!(
                        "{name}: `{key}` takes {takes}{several}"
                    )));
                }
            }
        }
        values.insert(key, texts);
    }
    Ok(OptionSource { name, values })
}

fn invalid(problem: fmt::Arguments<'_>) -> clap::Error {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{problem}\n"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use clap::{CommandFactory, FromArgMatches};

    use super::*;
    use crate::cli::Cli;
    use crate::config::options::Args;

    fn parse(arguments: &[&str], environment: &[(&str, &str)], file: &str) -> Result<Args> {
        let mut config = tempfile::NamedTempFile::new().unwrap();
        config.write_all(file.as_bytes()).unwrap();
        let path = config.path().as_os_str().to_owned();
        let environment = environment
            .iter()
            .map(|(name, value)| (name.into(), value.into()));
        let environment = environment.chain([("DD_NODE_CONFIG".into(), path)]);
        let arguments = ["dd-node"].iter().chain(arguments).map(OsString::from);
        let arguments: Vec<OsString> = arguments.collect();
        let command = Cli::command();
        Ok(Cli::from_arg_matches(&matches(&command, &arguments, environment)?)?.args)
    }

    fn error_message(arguments: &[&str], environment: &[(&str, &str)], file: &str) -> String {
        let error = parse(arguments, environment, file).err();
        error.expect("parsing should fail").to_string()
    }

    #[test]
    fn arguments_override_variables_which_override_the_file() {
        let file = "probe = 300\nlisten = \"127.0.0.1:3\"\nadvertise = \"c:3\"\nrejoin = true\n";
        let environment = [
            ("DD_NODE_PROBE", "200"),
            ("DD_NODE_LISTEN", " 127.0.0.1:2\n"),
        ];
        let args = parse(&["--probe", "100"], &environment, file).unwrap();
        assert_eq!(args.probe, 100);
        assert_eq!(args.listen.port(), 2);
        assert_eq!(args.advertise.as_deref(), Some("c:3"));
        assert!(args.rejoin && !args.serve);
        // An empty variable is ignored, and a false one overrides a flag set in the file.
        let environment = [
            ("DD_NODE_PROBE", ""),
            ("DD_NODE_REJOIN", "0"),
            ("DD_NODE_SERVE", "yes"),
        ];
        let args = parse(&[], &environment, file).unwrap();
        assert_eq!(args.probe, 300);
        assert!(!args.rejoin && args.serve);
    }

    #[test]
    fn in_memory_overrides_a_directory_that_is_not_an_argument() {
        let data = |arguments: &[&str], environment: &[(&str, &str)], file| {
            let args = parse(arguments, environment, file).unwrap();
            assert_eq!(args.in_memory, args.data.is_none());
            args.data
        };
        let image = ("DD_NODE_DATA", "/data");
        let (on, off) = (("DD_NODE_IN_MEMORY", "true"), ("DD_NODE_IN_MEMORY", "no"));
        assert_eq!(data(&["--in-memory"], &[image], "data = 'a'"), None);
        assert_eq!(data(&[], &[image, on], "data = 'a'"), None);
        assert_eq!(data(&[], &[image], "in-memory = true"), None);
        assert_eq!(data(&["--data", "a"], &[on], ""), Some("a".into()));
        assert_eq!(data(&[], &[off], "data = 'a'"), Some("a".into()));
        let directory = data(&[], &[image, off], "in-memory = true");
        assert_eq!(directory, Some("/data".into()));
        for error in [
            error_message(&["--in-memory", "--data", "a"], &[], ""),
            error_message(&[], &[], "in-memory = true\ndata = 'a'"),
        ] {
            assert!(error.contains("cannot be used with"), "{error}");
        }
    }

    #[test]
    fn wan_and_region_raise_the_default_probe_interval() {
        let probe = |arguments: &[&str]| parse(arguments, &[], "").unwrap().probe;
        assert_eq!((probe(&[]), probe(&["--wan"])), (1000, 3000));
        assert_eq!(probe(&["--wan", "--probe", "500"]), 500);
        assert_eq!(probe(&["--region", "eu"]), 3000);
        assert_eq!(parse(&[], &[("DD_NODE_WAN", "1")], "").unwrap().probe, 3000);
    }

    #[test]
    fn only_wan_raises_the_default_push_interval() {
        let interval = |arguments: &[&str]| parse(arguments, &[], "").unwrap().push_interval;
        assert_eq!((interval(&[]), interval(&["--region", "eu"])), (5, 5));
        assert_eq!(interval(&["--wan"]), 20);
        assert_eq!(interval(&["--wan", "--push-interval", "0"]), 0);
    }

    #[test]
    fn accidental_quotes_are_stripped_from_variables() {
        let environment = [
            ("DD_NODE_DATA", r#""/no/such folder""#),
            ("DD_NODE_LISTEN", "'127.0.0.1:2'"),
            ("DD_NODE_SEED", r#""a:1,b:2""#),
            ("DD_NODE_SERVE", r#""true""#),
            ("DD_NODE_ADVERTISE", r#""""#),
            ("DD_NODE_NODE", r#""a"#),
        ];
        let args = parse(&[], &environment, "").unwrap();
        assert_eq!(args.data.as_deref(), Some(Path::new("/no/such folder")));
        assert_eq!(args.listen.port(), 2);
        assert_eq!(args.seeds, ["a:1", "b:2"]);
        assert!(args.serve && args.advertise.is_none());
        let taken = |name: &str, value| {
            let command = Cli::command();
            let arg = option(&command, name).unwrap();
            without_quotes(arg, "DD_NODE_X", value).to_owned()
        };
        assert_eq!(taken("node", r#""a"#), r#""a"#);
        assert_eq!(taken("seed", r#""a:1","b:2""#), r#""a:1","b:2""#);
        assert_eq!(taken("dev", r#""secret""#), r#""secret""#);
    }

    #[test]
    fn empty_items_of_a_list_are_ignored() {
        let environment = [
            ("DD_NODE_EVICT", "cache:,"),
            ("DD_NODE_CACHE", ",1, ,0:views/"),
            ("DD_NODE_SEED", "a:1,,b:2,"),
        ];
        let args = parse(&[], &environment, "").unwrap();
        assert_eq!(args.evict, ["cache:"]);
        assert_eq!(args.cache, [(1, String::new()), (0, "views/".to_owned())]);
        assert_eq!(args.seeds, ["a:1", "b:2"]);
        assert_eq!(parse(&["--evict", ""], &[], "").unwrap().evict, [""]);
    }

    #[test]
    fn kubernetes_service_variables_are_ignored() {
        assert!(!is_kubernetes_variable(
            "DD_NODE_REDIS_PORT",
            "6379".as_ref()
        ));
        assert!(is_kubernetes_variable(
            "DD_NODE_SERVICE_PORT",
            "80".as_ref()
        ));
        let is_kubernetes_variable =
            |name: &str| is_kubernetes_variable(name, "tcp://a:1".as_ref());
        for service in ["", "_WEB", "_METRICS"] {
            for suffix in [
                "SERVICE_HOST",
                "SERVICE_PORT",
                "SERVICE_PORT_HTTP",
                "PORT",
                "PORT_80_TCP",
                "PORT_80_TCP_PROTO",
                "PORT_7400_UDP_ADDR",
            ] {
                let name = format!("DD_NODE{service}_{suffix}");
                assert!(is_kubernetes_variable(&name), "{name}");
            }
        }
        let command = Cli::command();
        let names = options(&command).filter_map(variable);
        let taken: Vec<String> = names.filter(|name| is_kubernetes_variable(name)).collect();
        assert!(taken.is_empty(), "{taken:?}");
        assert!(
            !is_kubernetes_variable("DD_NODE_LISEN")
                && !is_kubernetes_variable("DD_NODE_PORT_NAME")
        );
    }

    #[test]
    fn several_values_are_a_list() {
        let seeds = ["a:1", "b:2"].map(str::to_owned);
        let args = parse(&[], &[("DD_NODE_SEED", "a:1, b:2")], "").unwrap();
        assert_eq!(args.seeds, seeds);
        let args = parse(&[], &[], "seed = ['a:1', 'b:2']").unwrap();
        assert_eq!(args.seeds, seeds);
        assert_eq!(parse(&[], &[], "seed = 'a:1'").unwrap().seeds, seeds[..1]);
        // An option that conflicts with a command-line argument is dropped.
        let args = parse(
            &["--peer", "c=c:3"],
            &[("DD_NODE_SEED", "a:1")],
            "seed = 'b:2'",
        )
        .unwrap();
        assert!(args.seeds.is_empty() && args.peers.len() == 1);
        let both = ["--enrol", "a:1", "--token", "x"];
        assert!(parse(&both, &[], "token-file = 'y'").is_ok());
        let authority = [
            ("DD_NODE_AUTHORITY", "ca.pem,ca.key"),
            ("DD_NODE_NODE", "a"),
        ];
        assert!(parse(&[], &authority, "").is_ok());
    }

    #[test]
    fn errors_name_the_file_and_the_key_or_the_variable() {
        for (file, why) in [
            (
                "lisen = 'a:1'",
                "`lisen` is not a valid config file option; see `dd-node --help`",
            ),
            ("token_file = 'a'", "did you mean `token-file`?"),
            ("config = 'a'", "`config` is not a valid config file option"),
            ("rejoin = 'yes'", "`rejoin` takes true or false"),
            ("listen = ['a']", "`listen` takes a quoted string"),
            ("probe = 100\ndev = secret", "line 2: "),
            ("probe = 1", "--probe from /"),
        ] {
            let error = error_message(&[], &[], file);
            assert!(
                error.contains(why) && error.contains("/"),
                "{file}: {error}"
            );
            assert!(!error.contains("secret"), "{error}");
        }
        assert!(
            error_message(&[], &[("DD_NODE_SERVE", "perhaps")], "")
                .contains("DD_NODE_SERVE=perhaps")
        );
        let error = error_message(&[], &[("DD_NODE_LISTEN", "7400")], "");
        assert!(error.contains("--listen from the environment"), "{error}");
    }

    #[test]
    fn subcommands_ignore_node_variables() {
        let command = Cli::command()
            .args_conflicts_with_subcommands(true)
            .subcommand(Command::new("list").arg(Arg::new("what")));
        let arguments = ["dd-node", "list", "all"].map(OsString::from);
        let environment = [("DD_NODE_NODE".into(), "a".into())];
        let matches = matches(&command, &arguments, environment.into_iter()).unwrap();
        assert_eq!(matches.subcommand_name(), Some("list"));
    }

    #[test]
    fn the_help_names_each_variable_and_no_value() {
        let help = error_message(&["--help"], &[], "");
        let command = Cli::command();
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let name = variable(arg).expect("each option has a long name");
            assert!(help.contains(&format!("[env: {name}]")), "{name}: {help}");
        }
    }
}
