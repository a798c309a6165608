//! Runs the released listings as doctests.

#[cfg(doctest)]
#[doc = include_str!("../0.1.6/listings.md")]
struct Listings;
