//! Implements [`Promoter`] for `Arc` and `Box` by delegation.

use std::sync::Arc;

use super::{Changes, Description, Promoter, PromoterInput, SettingsError};
use crate::model::State;

macro_rules! forward {
    ($($pointer:ty),*) => {$(
        impl Promoter for $pointer {
            fn name(&self) -> &str {
                (**self).name()
            }

            fn changes(&self, input: &PromoterInput<'_>) -> Changes {
                (**self).changes(input)
            }

            fn wrapped(&self) -> Option<&dyn Promoter> {
                Some(&**self)
            }

            fn describe(&self, state: &State, servers: &mut [Description]) {
                (**self).describe(state, servers);
            }

            fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
                (**self).with_settings(json)
            }
        }
    )*};
}

forward!(Arc<dyn Promoter>, Box<dyn Promoter>);
