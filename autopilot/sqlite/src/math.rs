//! SQLite's math functions, which the bundled library is compiled without.
//!
//! IEEE 754 fixes the results of some. The others come from the platform's library, and can differ in the last digit, so
//! only reads may use them. A program that compiles SQLite with its own math functions keeps those.

use std::f64::consts::PI;
use std::sync::LazyLock;

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{Value, ValueRef};

use self::Function::{Binary, Constant, Rounding, Unary};

const EXACT: [(&str, Function); 9] = [
    ("ceil", Rounding(f64::ceil)),
    ("ceiling", Rounding(f64::ceil)),
    ("floor", Rounding(f64::floor)),
    ("trunc", Rounding(f64::trunc)),
    ("sqrt", Unary(f64::sqrt)),
    ("mod", Binary(|x, y| x % y)),
    ("pi", Constant(PI)),
    ("degrees", Unary(|x| x * (180.0 / PI))),
    ("radians", Unary(|x| x * (PI / 180.0))),
];

const INEXACT: [(&str, Function); 21] = [
    ("pow", Binary(power)),
    ("power", Binary(power)),
    ("exp", Unary(f64::exp)),
    ("ln", Unary(|x| positive(x).ln())),
    ("log", Unary(|x| positive(x).log10())),
    ("log", Binary(logarithm)),
    ("log10", Unary(|x| positive(x).log10())),
    ("log2", Unary(|x| positive(x).log2())),
    ("sin", Unary(f64::sin)),
    ("cos", Unary(f64::cos)),
    ("tan", Unary(f64::tan)),
    ("asin", Unary(f64::asin)),
    ("acos", Unary(f64::acos)),
    ("atan", Unary(f64::atan)),
    ("atan2", Binary(f64::atan2)),
    ("sinh", Unary(f64::sinh)),
    ("cosh", Unary(f64::cosh)),
    ("tanh", Unary(f64::tanh)),
    ("asinh", Unary(f64::asinh)),
    ("acosh", Unary(f64::acosh)),
    ("atanh", Unary(f64::atanh)),
];

static ARE_BUILT_IN: LazyLock<bool> = LazyLock::new(|| {
    let sql = "SELECT sqlite_compileoption_used('ENABLE_MATH_FUNCTIONS')";
    Connection::open_in_memory().and_then(|db| db.query_one(sql, [], |row| row.get(0))).unwrap_or(false)
});

/// Opens an empty database that can hold a copy of the schema.
pub(crate) fn open_in_memory() -> rusqlite::Result<Connection> {
    let db = Connection::open_in_memory()?;
    install(&db)?;
    Ok(db)
}

/// Adds all functions to a connection that stores nothing.
pub(crate) fn install(db: &Connection) -> rusqlite::Result<()> {
    if *ARE_BUILT_IN {
        return Ok(());
    }
    add(db, &EXACT)?;
    add(db, &INEXACT)
}

/// Adds the functions to the writer, where a result that depends on the platform is refused.
pub(crate) fn install_guarded(
    db: &Connection,
    refuse: impl Fn(&str) -> rusqlite::Error + Clone + Send + 'static,
) -> rusqlite::Result<()> {
    if *ARE_BUILT_IN {
        return Ok(());
    }
    add(db, &EXACT)?;
    for (name, function) in INEXACT {
        let refuse = refuse.clone();
        let is_power = matches!(name, "pow" | "power");
        // Without the flag for deterministic functions, SQLite keeps them out of indexes and generated columns.
        db.create_scalar_function(
            name,
            function.arguments_count(),
            FunctionFlags::SQLITE_UTF8,
            move |call| {
                if is_power {
                    let (Some(base), Some(exponent)) = (real(call, 0), real(call, 1)) else {
                        return Ok(None);
                    };
                    if let Some(result) = whole_power(base, exponent) {
                        return Ok(Some(result));
                    }
                }
                Err(refuse(&format!("{name}(), whose result depends on the platform,")))
            },
        )?;
    }
    Ok(())
}

pub(crate) fn remove(db: &Connection) -> rusqlite::Result<()> {
    if *ARE_BUILT_IN {
        return Ok(());
    }
    for (name, function) in EXACT.into_iter().chain(INEXACT) {
        db.remove_function(name, function.arguments_count())?;
    }
    Ok(())
}

fn add(db: &Connection, functions: &[(&str, Function)]) -> rusqlite::Result<()> {
    let flags =
        FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    for &(name, function) in functions {
        db.create_scalar_function(name, function.arguments_count(), flags, move |call| {
            Ok(function.call(call))
        })?;
    }
    Ok(())
}

/// Outside its domain, a function returns NaN, which SQLite turns into `NULL`.
#[derive(Clone, Copy)]
enum Function {
    Constant(f64),
    /// Returns an integer unchanged.
    Rounding(fn(f64) -> f64),
    Unary(fn(f64) -> f64),
    Binary(fn(f64, f64) -> f64),
}

impl Function {
    const fn arguments_count(self) -> i32 {
        match self {
            Constant(_) => 0,
            Rounding(_) | Unary(_) => 1,
            Binary(_) => 2,
        }
    }

    /// Returns `None` if an argument is not a number.
    fn call(self, call: &Context<'_>) -> Option<Value> {
        let result = match self {
            Constant(value) => value,
            Rounding(round) => match number(call.get_raw(0)) {
                ValueRef::Integer(whole) => return Some(Value::Integer(whole)),
                ValueRef::Real(x) => round(x),
                _ => return None,
            },
            Unary(function) => function(real(call, 0)?),
            Binary(function) => function(real(call, 0)?, real(call, 1)?),
        };
        Some(Value::Real(result))
    }
}

/// Converts a text that is a number, as SQLite does.
fn number(value: ValueRef<'_>) -> ValueRef<'_> {
    let Ok(text) = value.as_str() else { return value };
    let text = text.trim_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    if let Ok(whole) = text.parse() {
        return ValueRef::Integer(whole);
    }
    // Rust also parses "inf" and "NaN".
    if !text.contains(|it: char| it.is_ascii_digit()) {
        return value;
    }
    text.parse().map_or(value, ValueRef::Real)
}

fn real(call: &Context<'_>, index: usize) -> Option<f64> {
    match number(call.get_raw(index)) {
        ValueRef::Integer(whole) => Some(whole as f64),
        ValueRef::Real(x) => Some(x),
        _ => None,
    }
}

fn positive(x: f64) -> f64 {
    if x > 0.0 { x } else { f64::NAN }
}

fn logarithm(base: f64, x: f64) -> f64 {
    let divisor = positive(base).ln();
    if divisor == 0.0 { f64::NAN } else { positive(x).ln() / divisor }
}

fn power(base: f64, exponent: f64) -> f64 {
    whole_power(base, exponent).unwrap_or_else(|| base.powf(exponent))
}

/// Computes a power with integers, if they can hold it. That is the same on every platform.
fn whole_power(base: f64, exponent: f64) -> Option<f64> {
    let whole = |x: f64| (x.fract() == 0.0 && x.abs() < i128::MAX as f64).then_some(x as i128);
    let exponent = u32::try_from(whole(exponent)?).ok()?;
    Some(whole(base)?.checked_pow(exponent)? as f64)
}
