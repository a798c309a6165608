//! etcd versions with known bugs in membership changes.

use crate::notes;

/// A warning or advice for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Note {
    /// A stable identifier.
    pub code: &'static str,
    /// A human-readable description.
    pub text: String,
}

/// Major, minor and patch.
fn parse(version: &str) -> Option<(u32, u32, u32)> {
    let mut numbers = version.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??, numbers.next()??))
}

/// Why no learner may be promoted while a member has this version.
pub(crate) fn forbids_promotion(version: &str) -> Option<String> {
    let problem = match parse(version)? {
        (..=2, ..) | (3, ..=3, _) => "has no learners; upgrade to 3.4 or later",
        (3, 5, 1..20) => {
            "does not store a promotion in full, so an upgrade to 3.6 would fail; upgrade to 3.5.26 or later"
        }
        (3, 6, ..4) => "may fail to start after a promotion; upgrade to 3.6.4 or later",
        _ => return None,
    };
    Some(format!("no learner is promoted: etcd {version} {problem}"))
}

/// Returns the warnings for a version. Some bugs matter only while there is a learner.
pub(crate) fn notes(version: &str, learners: bool) -> Vec<Note> {
    let parsed = parse(version);
    let warnings = [
        (!matches!(parsed, Some((3, 4..=7, _))), "is not supported; autopilot supports 3.4 to 3.7"),
        (
            matches!(parsed, Some((3, 5, 20..26))),
            "may carry over stale members, so that removed ones return in 3.6; go to 3.5.26 or later first",
        ),
        (
            learners && matches!(parsed, Some((3, 4, ..24) | (3, 5, ..7))),
            "may let a learner that never started be promoted manually; autopilot does not do that",
        ),
        (
            learners && matches!(parsed, Some((3, 4, _) | (3, 5, ..31) | (3, 6, ..12))),
            "may treat a learner as a voter after `member update`; do not run that on a learner",
        ),
    ];
    let warnings = warnings.into_iter().filter(|(applies, _)| *applies);
    let warnings = warnings
        .map(|(_, text)| Note { code: notes::VERSION_WARNING, text: format!("etcd {version} {text}") });
    forbids_promotion(version)
        .map(|text| Note { code: notes::VERSION_REFUSED, text })
        .into_iter()
        .chain(warnings)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_notes_end_at_fixed_release() {
        for (version, refused, warnings) in [
            ("3.3.27", true, 1),
            ("3.4.23", false, 2),
            ("3.4.24", false, 1),
            ("3.5.1", true, 2),
            ("3.5.19", true, 1),
            ("3.5.20", false, 2),
            ("3.5.25", false, 2),
            ("3.5.26", false, 1),
            ("3.5.31", false, 0),
            ("3.6.0-rc.1", true, 1),
            ("3.6.4", false, 1),
            ("3.6.12", false, 0),
            ("3.7.0", false, 0),
            ("3.8.0", false, 1),
            ("new", false, 1),
        ] {
            assert_eq!(forbids_promotion(version).is_some(), refused, "{version}");
            assert_eq!(notes(version, true).len(), warnings + usize::from(refused), "{version}");
        }
        for version in ["3.5.16", "3.5.21", "3.5.25"] {
            assert!(notes(version, false)[0].text.contains("3.5.26 or later"), "{version}");
        }
        assert_eq!(notes("3.4.23", false), []);
    }
}
