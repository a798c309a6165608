//! Prints the path of a vendored `protoc`, which the build script of `etcd-client` needs.

fn main() -> Result<(), protoc_bin_vendored::Error> {
    println!("{}", protoc_bin_vendored::protoc_bin_path()?.display());
    Ok(())
}
