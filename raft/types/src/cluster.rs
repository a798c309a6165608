use std::fmt;

/// Identifies a cluster. Generated at bootstrap, stored in every configuration, and displayed as 16
/// hexadecimal digits.
///
/// The last four digits encode the id's origin, which determines when other servers accept it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct ClusterId(pub u64);

impl ClusterId {
    const ORIGIN: u64 = 0xffff;
    const FOUNDED: u64 = 0xc1a0;
    const GIVEN: u64 = 0xc1a1;
    /// Placeholder for an id that is not known yet, because the server got its state from an implementation
    /// that stores none.
    #[doc(alias = "UNKNOWN")]
    pub const UNLEARNED: Self = Self(0xc1a2);

    /// Creates the id of a cluster that is being bootstrapped.
    #[doc(alias = "bootstrapped")]
    #[must_use]
    pub const fn founded(random: u64) -> Self {
        Self(random & !Self::ORIGIN | Self::FOUNDED)
    }

    /// Creates an id for a running cluster that had none. Its members adopt it from each other.
    #[doc(alias = "assigned")]
    #[must_use]
    pub const fn given(random: u64) -> Self {
        Self(random & !Self::ORIGIN | Self::GIVEN)
    }

    /// Creates the id of a cluster after a forced recovery, from a hash of the recovered state.
    #[must_use]
    pub const fn recovered(hash: u64) -> Self {
        // Zero means that there is no id.
        let other = hash == 0 || matches!(hash & Self::ORIGIN, Self::FOUNDED..=0xc1a2);
        Self(if other { hash ^ 4 } else { hash })
    }

    /// Whether the id was generated at bootstrap.
    #[doc(alias = "is_bootstrapped")]
    #[must_use]
    pub const fn is_founded(self) -> bool {
        self.0 & Self::ORIGIN == Self::FOUNDED
    }

    /// Whether the id was assigned to a running cluster.
    #[doc(alias = "is_assigned")]
    #[must_use]
    pub const fn is_given(self) -> bool {
        self.0 & Self::ORIGIN == Self::GIVEN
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
    fn an_id_tells_where_it_comes_from_and_reads_as_it_is_shown() {
        for random in [0, 1, 0xc1a0, 0xc1a1, 0xc1a2, 0xdead_beef_0000_c1a0, u64::MAX] {
            let (founded, given, recovered) =
                (ClusterId::founded(random), ClusterId::given(random), ClusterId::recovered(random));
            assert!(founded.is_founded() && !founded.is_given());
            assert!(given.is_given() && !given.is_founded());
            assert!(recovered.0 != 0 && !recovered.is_given() && !recovered.is_founded());
            for id in [founded, given, recovered] {
                assert_eq!(ClusterId::parse(&id.to_string()), Some(id));
            }
        }
        for wrong in
            ["", "0000000000000000", "c1a0", "+00000000000c1a0", "zzzzzzzzzzzzzzzz", "00000000000000c1a0"]
        {
            assert_eq!(ClusterId::parse(wrong), None, "{wrong:?}");
        }
    }
}
