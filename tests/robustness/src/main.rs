//! The robustness search. `tests/robustness/run` builds and starts it.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    let result = <robustness::cli::Arguments as clap::Parser>::parse().run();
    #[cfg(not(target_os = "linux"))]
    let result = anyhow::Result::<bool>::Err(anyhow::anyhow!("the search needs Linux"));
    match result {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}
