//! A released program changes only by an upgrade step that a changelog states.

use std::fs;
use std::path::Path;

fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn every_edit_follows_a_step_in_a_changelog() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let list = fs::read_to_string(package.join("released.txt")).unwrap();
    let mut count = 0;
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let mut columns = line.split(" | ");
        let (released, file) = columns.next().unwrap().split_once(' ').unwrap();
        let checksum = format!("{:08x}", crc32fast::hash(&fs::read(package.join(file)).unwrap()));
        let steps = Vec::from_iter(columns);
        assert_eq!(checksum != released, !steps.is_empty(), "{file}: see the header of released.txt");
        for step in steps {
            let (changelog, words) = step.split_once(": ").unwrap();
            let text = fs::read_to_string(package.join("../../..").join(changelog)).unwrap();
            assert!(one_line(&text).contains(words), "{changelog} lacks the step for {file}: {words}");
        }
        count += 1;
    }
    assert!(count > 0);
}
