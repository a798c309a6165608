//! Cluster ids and their ancestry.

use std::fmt;

/// Identifies a cluster. Generated at bootstrap, stored in every configuration, and displayed as 16
/// hexadecimal digits.
///
/// The last four digits encode how the id was created (at bootstrap, for a running cluster or by a recovery), which
/// determines when other servers accept it. A recovery keeps the first eight digits, and adds one to the last two, so
/// two ids show whether one cluster [descends](ClusterId::generations_after) from the other.
///
/// Every request, refusal and gossip datagram already carries the id, so servers notice a related cluster without any other
/// message. Two unrelated clusters look related with a probability of 2⁻³². That only leads to a meeting, in which their
/// histories decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct ClusterId(pub u64);

impl ClusterId {
    const FAMILY: u64 = 0xffff_ffff << 32;
    const ORIGIN: u64 = 0xffff;
    const BOOTSTRAPPED: u64 = 0xc1a0;
    const ASSIGNED: u64 = 0xc1a1;
    /// Placeholder for an id that is not known yet, because the server got its state from an implementation
    /// that stores none.
    pub const UNKNOWN: Self = Self(0xc1a2);

    /// Creates the id of a cluster that is being bootstrapped.
    #[must_use]
    pub const fn bootstrapped(random: u64) -> Self {
        Self(random & !Self::ORIGIN | Self::BOOTSTRAPPED)
    }

    /// Creates an id for a running cluster that had none. Its members adopt it from each other.
    #[must_use]
    pub const fn assigned(random: u64) -> Self {
        Self(random & !Self::ORIGIN | Self::ASSIGNED)
    }

    /// Creates the id of a cluster after the forced recovery of one that had no id, from a hash of the recovered state.
    #[must_use]
    pub const fn recovered(hash: u64) -> Self {
        // Zero means that there is no id.
        let is_reserved = hash == 0 || matches!(hash & Self::ORIGIN, Self::BOOTSTRAPPED..=0xc1a2);
        Self(if is_reserved { hash ^ 4 } else { hash })
    }

    /// Creates the id of the cluster that is recovered from this one, from a hash of the recovered state.
    #[must_use]
    pub const fn successor(self, hash: u64) -> Self {
        let id =
            Self(self.0 & Self::FAMILY | (hash ^ hash >> 32) & 0xffff_ff00 | self.0.wrapping_add(1) & 0xff);
        if id.is_recovered() { id } else { Self(id.0 ^ 0x100) }
    }

    /// Returns how many more recoveries than `other` this cluster has been through, which may be zero or negative.
    /// `None` if both are the same cluster, or have no common ancestor.
    #[must_use]
    pub fn generations_after(self, other: Self) -> Option<i8> {
        let family = self.0 & Self::FAMILY;
        let is_related =
            family != 0 && family == other.0 & Self::FAMILY && (self.is_recovered() || other.is_recovered());
        (is_related && self != other).then(|| self.0.wrapping_sub(other.0).to_le_bytes()[0].cast_signed())
    }

    const fn is_recovered(self) -> bool {
        Self::recovered(self.0).0 == self.0
    }

    /// Whether the id was generated at bootstrap.
    #[must_use]
    pub const fn is_bootstrapped(self) -> bool {
        self.0 & Self::ORIGIN == Self::BOOTSTRAPPED
    }

    /// Whether the id was assigned to a running cluster.
    #[must_use]
    pub const fn is_assigned(self) -> bool {
        self.0 & Self::ORIGIN == Self::ASSIGNED
    }

    /// Parses the 16 hexadecimal digits that `Display` prints. Zero is not a valid id.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|number| digits && *number != 0)?;
        Some(Self(number))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_show_descent_through_any_number_of_recoveries() {
        let unrelated = ClusterId::bootstrapped(2 << 32);
        let mut parent = ClusterId::bootstrapped(1 << 32);
        for _ in 0..300 {
            let (child, sibling) = (parent.successor(0xc100), parent.successor(0x7700));
            assert!(child.is_recovered());
            let distances = [parent, sibling, sibling.successor(0), child, unrelated]
                .map(|it| child.generations_after(it));
            assert_eq!(distances, [Some(1), Some(0), Some(-1), None, None]);
            parent = child;
        }
    }

    #[test]
    fn id_encodes_origin_and_round_trips_as_text() {
        for random in [0, 1, 0xc1a0, 0xc1a1, 0xc1a2, 0xdead_beef_0000_c1a0, u64::MAX] {
            let bootstrapped = ClusterId::bootstrapped(random);
            let assigned = ClusterId::assigned(random);
            let recovered = ClusterId::recovered(random);
            assert!(bootstrapped.is_bootstrapped() && !bootstrapped.is_assigned());
            assert!(assigned.is_assigned() && !assigned.is_bootstrapped());
            assert!(recovered.0 != 0 && !recovered.is_assigned() && !recovered.is_bootstrapped());
            for id in [bootstrapped, assigned, recovered] {
                assert_eq!(ClusterId::parse(&id.to_string()), Some(id));
            }
        }
        for invalid in
            ["", "0000000000000000", "c1a0", "+00000000000c1a0", "zzzzzzzzzzzzzzzz", "00000000000000c1a0"]
        {
            assert_eq!(ClusterId::parse(invalid), None, "{invalid:?}");
        }
    }
}
