//! The order of versions: Semantic Versioning, extended to any count of numbers, build numbers, ISO dates and
//! the output of `git describe`. Hashes and image ids have no order.

/// A parsed version. The fields are compared in order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    /// The words before the first number, such as `build`. Versions with different prefixes have no order.
    pub(crate) prefix: String,
    /// Without trailing zeros, so that 1.2 equals 1.2.0.
    numbers: Vec<u64>,
    is_release: bool,
    pre_release: Vec<Part>,
    /// Commits since the tag, from `git describe`.
    commits: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Number(u64),
    Text(String),
}

/// The length of git's shortest default abbreviation.
const HASH_DIGITS_MIN: usize = 7;
/// These introduce an id, even one that happens to have only decimal digits.
const ID_PREFIXES: [&str; 5] = ["ami", "commit", "g", "git", "sha"];

impl Version {
    /// Returns `None` for a text without an order.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        let text = text.split_once('+').map_or(&*text, |(version, _build)| version);
        let text = text.strip_suffix("-dirty").unwrap_or(text);
        let (text, commits) = split_git_describe(text).unwrap_or((text, 0));
        let (prefix, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit())?);
        let prefix = prefix.strip_suffix('v').unwrap_or(prefix).trim_end_matches(['-', '_', '.', ' ', '#']);
        let (mut numbers, suffix) = date(rest).or_else(|| dotted(rest))?;
        let first_word =
            text.split(['-', '_', ':']).find(|word| word.contains(|c: char| c.is_ascii_digit()))?;
        if ID_PREFIXES.contains(&prefix) || is_hash(first_word) {
            return None;
        }
        let pre_release = match suffix.strip_prefix(['-', '~', '_']) {
            _ if suffix.is_empty() => Vec::new(),
            // A UUID whose first group is decimal.
            Some(suffix) if numbers.len() == 1 && suffix.matches('-').count() > 2 => return None,
            Some(suffix) => parts(suffix)?,
            None if numbers.len() > 1 => parts(suffix)?,
            None => return None,
        };
        while numbers.last() == Some(&0) {
            numbers.pop();
        }
        Some(Self {
            prefix: prefix.to_owned(),
            numbers,
            is_release: pre_release.is_empty(),
            pre_release,
            commits,
        })
    }
}

fn is_hash(word: &str) -> bool {
    word.len() >= HASH_DIGITS_MIN
        && word.bytes().all(|byte| byte.is_ascii_hexdigit())
        && word.parse::<u64>().is_err()
}

/// Splits `v1.2.0-14-g2414721` into the tag and the number of commits.
fn split_git_describe(text: &str) -> Option<(&str, u64)> {
    let (rest, hash) = text.rsplit_once("-g")?;
    let (tag, commits) = rest.rsplit_once('-')?;
    let is_hash = hash.len() >= 4 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    // In 2025-01-31-g2414721 the number is the day.
    let is_day = date(rest).is_some() && date(tag).is_none();
    (is_hash && !is_day).then_some((tag, commits.parse().ok()?))
}

/// The numbers of an ISO date with an optional time or counter, and the remaining text.
fn date(text: &str) -> Option<(Vec<u64>, &str)> {
    let shape = text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    if !["0000-00-00", "00000000t0"].iter().any(|form| shape.clone().take(form.len()).eq(form.bytes())) {
        return None;
    }
    let text = text.strip_suffix('z').unwrap_or(text);
    let mut numbers = Vec::new();
    let mut end = 0;
    for word in text.split(['-', 't', ':', '.', '_', ' ']) {
        let Ok(number) = word.parse() else { break };
        end += word.len() + usize::from(!numbers.is_empty());
        numbers.push(number);
    }
    Some((numbers, &text[end..]))
}

/// The leading numbers of `1.4.0-rc1`, and the remaining text.
fn dotted(text: &str) -> Option<(Vec<u64>, &str)> {
    let (numbers, rest) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    Some((numbers.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?, rest))
}

/// Splits a pre-release at dots and around numbers, so that `rc9` comes before `rc10`.
fn parts(text: &str) -> Option<Vec<Part>> {
    let mut parts = Vec::new();
    for word in text.split('.') {
        if word.is_empty() || !word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return None;
        }
        for run in word.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
            let run = String::from_utf8_lossy(run);
            parts.push(run.parse().map_or_else(|_| Part::Text(run.to_string()), Part::Number));
        }
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_follow_semver_precedence() {
        let ordered = [
            "0.9.10",
            "1.0.0-alpha",
            "1.0.0-alpha.1",
            "1.0.0-alpha.beta",
            "1.0.0-beta",
            "1.0.0-beta.2",
            "1.0.0-beta.11",
            "1.0.0-rc.1",
            "1.0.0",
            "1.0.1",
            "1.11.0-release.1",
            "1.11.0-release.2",
            "1.11.0",
            "2.0.0",
        ];
        for pair in ordered.windows(2) {
            let [lower, higher] = pair else { unreachable!("windows of two") };
            assert!(Version::parse(lower).unwrap() < Version::parse(higher).unwrap(), "{lower} {higher}");
        }
    }

    #[test]
    fn other_common_schemes_are_ordered() {
        for ordered in [
            "v1 v1.2 v1.2.0.1 v1.2.1 v1.10 v2",
            "9 10 1042 20250131",
            "build-9 build-10",
            "rc9 rc10",
            "7-pre-release-a 7 7.1-pre-release-a-b 7.1",
            "1.2-3-gamma 1.2",
            "1.0.0-rc9 1.0.0-RC10 1.0rc11 1.0.0",
            "2024-12-31 2025-01-02 2025-01-02.2 2025-01-02T09:30:00Z 2025-01-02T10:00:00Z 2025-01-03-gabc1234",
            "20250102T093000Z 20250102T100000Z",
            "v1.2.0-rc1 v1.2.0-rc1-3-gfffffff v1.2.0 v1.2.0-9-gfffffff v1.2.0-10-g0000000-dirty v1.2.1",
        ] {
            let versions: Vec<_> = ordered.split(' ').map(|text| Version::parse(text).expect(text)).collect();
            assert!(versions.is_sorted_by(|a, b| a < b && a.prefix == b.prefix), "{ordered}");
        }
    }

    #[test]
    fn build_metadata_does_not_count() {
        for same in ["1.4", "V1.4", "v1.4.0-0-g12ab34c", "1.4.0+ent", "v1.4.0", " 1.4.0+a-b.c "] {
            assert_eq!(Version::parse(same), Version::parse("1.4.0"), "{same}");
        }
    }

    #[test]
    fn unordered_text_does_not_parse() {
        for text in [
            "",
            "3e45f12",
            "a123456",
            "ami-0abc1234",
            "ami-01234567",
            "sha256:12ab",
            "main-f123456",
            "12345678-90ab-cdef-1234-567890abcdef",
            "latest",
            "12ab",
            "1.4.0-a/b",
            "1.4.x",
            "1.4.0-",
            "1.4.0-a..b",
            "+1.4.0",
            "1.-4.0",
        ] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
