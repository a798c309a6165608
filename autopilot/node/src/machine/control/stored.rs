//! Reads the control commands and snapshot records that are no longer written: settings without the `health`,
//! `removal` and `changes` groups, and a ledger without a version.

use autopilot_operator::settings::AutopilotSettings;

use super::encoding::{DecodeError, Reader};
use super::fields::{KeptLedger, LEDGER_BYTES_MAX, LedgerVersion};

const CONFIGURE: u8 = 4;
const STORE_LEDGER: u8 = 7;
const RECORD_SETTINGS: u8 = 2;
const RECORD_LEDGER: u8 = 6;

/// The first field of a command or a record. Those that follow have their current form.
pub(super) enum Field {
    Settings(Box<AutopilotSettings>),
    Ledger(KeptLedger),
}

pub(super) fn command(tag: u8, reader: &mut Reader) -> Result<Field, DecodeError> {
    match tag {
        CONFIGURE => settings(reader),
        STORE_LEDGER => ledger(reader),
        value => Err(DecodeError::Unknown { what: "command", value }),
    }
}

pub(super) fn record(tag: u8, reader: &mut Reader) -> Result<Field, DecodeError> {
    match tag {
        RECORD_SETTINGS => settings(reader),
        RECORD_LEDGER => ledger(reader),
        value => Err(DecodeError::Unknown { what: "record", value }),
    }
}

fn settings(reader: &mut Reader) -> Result<Field, DecodeError> {
    Ok(Field::Settings(Box::new(reader.plain_settings()?)))
}

fn ledger(reader: &mut Reader) -> Result<Field, DecodeError> {
    Ok(Field::Ledger(KeptLedger {
        ledger: reader.bytes("ledger", LEDGER_BYTES_MAX)?,
        unix_ms: reader.u64()?,
        made: LedgerVersion::default(),
    }))
}
