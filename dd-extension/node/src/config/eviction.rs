//! The `--evict` and `--cache` options.

use dd_options::text::trim_invisible;
use dd_store::StoreConfig;
use dd_store::by_bytes::Database;

/// The values of Redis's `maxmemory-policy` start with one of these.
const POLICIES: [&str; 3] = ["allkeys-", "volatile-", "noeviction"];

/// Parses `DB[:PREFIX]`.
pub(crate) fn parse_cache(text: &str) -> Result<(u8, String), String> {
    let (database, prefix) = text.split_once(':').unwrap_or((text, ""));
    // An unset shell variable must not turn a prefix into the whole database.
    let lacks_prefix = prefix.is_empty() && database != text;
    match database.parse().ok().and_then(Database::new) {
        Some(database) if lacks_prefix => Err(format!(
            "the prefix is empty; use `{database}` to evict any key of that database"
        )),
        Some(database) => Ok((database.index(), prefix.to_owned())),
        None => Err(
            "expected a database from 0 to 15 and an optional key prefix, such as `1` or \
                     `0:views/`"
                .to_owned(),
        ),
    }
}

/// Adds the options to `config`, and returns warnings about prefixes that are probably mistakes.
pub(crate) fn configure(
    config: &mut StoreConfig,
    evict: &[String],
    cache: &[(u8, String)],
) -> Vec<String> {
    // The empty prefix matches all keys, so next to others it can only be a mistake.
    let has_prefix = evict.iter().any(|prefix| !prefix.is_empty());
    let (ignored, evict): (Vec<_>, Vec<_>) =
        evict.iter().partition(|it| has_prefix && it.is_empty());
    let ignored = ignored.first().map(|_| {
        "ignoring an empty --evict prefix, which would match every key with a TTL".to_owned()
    });
    // `StoreConfig` is `Copy`, so it needs prefixes that live as long as the process.
    let leak = |prefix: &String| &*prefix.clone().leak();
    config.evict = evict.iter().copied().map(leak).collect::<Vec<_>>().leak();
    let caches = cache.iter().map(|(it, prefix)| (*it, leak(prefix)));
    config.cache = caches.collect::<Vec<_>>().leak();

    let evict = evict.into_iter().map(|prefix| ("--evict", prefix));
    let cache = cache.iter().map(|(_, prefix)| ("--cache", prefix));
    let warning = |(option, prefix): (&str, &String)| {
        let advice = advice_for(prefix)?;
        Some(format!(
            "{option} only matches keys that start with exactly {prefix:?}: {advice}"
        ))
    };
    let warnings = evict.chain(cache).filter_map(warning);
    ignored.into_iter().chain(warnings).collect()
}

fn advice_for(prefix: &str) -> Option<&'static str> {
    if prefix.contains('*') {
        Some("it takes no patterns, so remove the `*`")
    } else if prefix.contains(',') {
        Some("repeat the option for each prefix")
    } else if trim_invisible(prefix) != prefix {
        Some("remove the spaces or invisible characters around it")
    } else if POLICIES.iter().any(|policy| prefix.starts_with(policy)) {
        Some(
            "it takes no policy name. `--cache 0` evicts any key of database 0, and \
             `--evict ''` any key with a TTL",
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_empty_prefix_only_counts_alone() {
        let configured = |evict: &[&str]| {
            let mut config = StoreConfig::default();
            let evict: Vec<String> = evict.iter().copied().map(String::from).collect();
            let warnings = configure(&mut config, &evict, &[]);
            (config.evict, warnings.len())
        };
        assert_eq!(configured(&["cache:", ""]), (&["cache:"][..], 1));
        assert_eq!(configured(&[""]), (&[""][..], 0));
    }

    #[test]
    fn likely_mistakes_get_a_warning_and_stay_as_they_are() {
        let mut config = StoreConfig::default();
        let evict = ["cache:*", "cache:,page:", "allkeys-lru", "cache:"];
        let cache = [parse_cache("1:*").unwrap(), parse_cache("2").unwrap()];
        let warnings = configure(&mut config, &evict.map(String::from), &cache);
        assert_eq!(
            (config.evict, config.cache),
            (&evict[..], &[(1, "*"), (2, "")][..])
        );
        let advice = [
            "remove the `*`",
            "repeat the option",
            "no policy name",
            "--cache only",
        ];
        assert_eq!(warnings.len(), advice.len(), "{warnings:?}");
        assert!(
            warnings
                .iter()
                .zip(advice)
                .all(|(warning, advice)| warning.contains(advice))
        );
        assert!(
            ["16", "views/", "", "0:"]
                .iter()
                .all(|text| parse_cache(text).is_err())
        );
    }
}
