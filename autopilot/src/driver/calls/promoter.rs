//! The promoter in use, which the application may replace in any round.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::external::ExternalCalls;
use super::isolate::CallError;
use crate::promoter::{Promoter, Requirements};

pub(crate) struct CurrentPromoter {
    /// The one that the application last returned, or the error if it has returned none yet.
    promoter: Result<Arc<dyn Promoter>, CallError>,
    /// Its settings, as of the last round in which it responded.
    pub(crate) settings: Option<Arc<str>>,
    /// What it required in that round.
    pub(crate) requirements: Requirements,
}

impl CurrentPromoter {
    pub(crate) fn new() -> Self {
        Self { promoter: Err(CallError::Blocked), settings: None, requirements: Requirements::default() }
    }

    /// Asks the application for its promoter. If that fails, the previous one stays.
    pub(crate) async fn refresh(&mut self, external: &ExternalCalls) {
        let result = external.current_promoter().await;
        if result.is_ok() || self.promoter.is_err() {
            self.promoter = result;
        }
    }

    /// Runs `call`, a core function that calls the promoter.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        external: &ExternalCalls,
        call: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        external.call_promoter(self.promoter.clone()?, call).await
    }

    /// Like [`CurrentPromoter::call`], and records the promoter's settings and requirements within the same timeout.
    pub(crate) async fn call_and_record<T: Send + 'static>(
        &mut self,
        external: &ExternalCalls,
        call: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let result = self.call(external, move |promoter| {
            let settings = catch_unwind(AssertUnwindSafe(|| promoter.settings()));
            (call(promoter), settings.ok().flatten(), promoter.requirements())
        });
        let (output, settings, requirements) = result.await?;
        self.requirements = requirements;
        // Settings rarely change, so rounds share one allocation.
        if self.settings.as_deref() != settings.as_deref() {
            self.settings = settings.map(Arc::from);
        }
        Ok(output)
    }
}
