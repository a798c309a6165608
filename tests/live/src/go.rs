//! Builds the Go programs that some tests run.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Builds a Go module, whose path may be relative to `tests/live`, into the directory `output`. Returns the program's
/// path.
///
/// # Panics
/// If Go is missing, a dependency cannot be downloaded, or the build fails.
#[must_use]
pub fn build(module: &str, output: &str) -> PathBuf {
    let program = Path::new(output).join(module.replace('/', "-"));
    // Tests in other processes wait and then find the program built, instead of compiling it at the same time.
    let lock = File::create(program.with_extension("lock")).expect("a lock file");
    lock.lock().expect("the lock");
    let mut command = Command::new("go");
    command.args(["build", "-buildvcs=false", "-o"]).arg(&program).arg(".");
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(module));
    let built = command.env("GOWORK", "off").stdin(Stdio::null()).output().expect("this test needs Go");
    assert!(built.status.success(), "go build in {module}: {}", String::from_utf8_lossy(&built.stderr));
    program
}
