//! Checks of the Markdown pages that need no node. `tests/program/readme.rs` runs their commands.

use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn read(page: impl AsRef<Path>) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(page)).expect("a page is text")
}

/// All pages below a folder, except those in hidden folders, builds, installed packages and data folders.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in folder.read_dir().expect("a folder").flatten() {
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        if name.ends_with(".md") {
            found.push(path);
        } else if path.is_dir() && ![".", "target", "node_modules", "ringkv-"].iter().any(|start| name.starts_with(start)) {
            found.extend(pages(&path));
        }
    }
    found
}

/// The lines outside blocks of code.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

fn has_anchor(text: &str, anchor: &str) -> bool {
    let mut headings = prose(text).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim().to_lowercase());
    headings.any(|heading| heading.replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "") == anchor)
}

#[test]
fn every_link_between_pages_leads_somewhere() {
    let (mut count, mut broken) = (0, Vec::new());
    for page in pages(Path::new(ROOT)) {
        let text = read(&page);
        let links = prose(&text).flat_map(|line| line.split("](").skip(1)).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !(target.exists() && (anchor.is_empty() || has_anchor(&read(&target), anchor))) {
                broken.push(format!("{}: {link}", page.display()));
            }
            count += 1;
        }
    }
    assert!(count > 100 && broken.is_empty(), "of {count} links, these are broken: {broken:#?}");
}

#[test]
fn the_readme_is_short_and_links_every_page() {
    let readme = read("README.md");
    assert!(readme.split_whitespace().filter(|word| word.contains(char::is_alphanumeric)).count() < 800);
    for page in pages(&Path::new(ROOT).join("docs")) {
        let link = format!("]({})", page.strip_prefix(ROOT).expect("below the root").display());
        assert!(readme.contains(&link), "the README lacks {link}");
    }
}

#[test]
fn the_figures_of_the_readme_are_those_of_the_performance_page() {
    let (readme, page) = (read("README.md"), read("docs/reference/performance.md"));
    let rows: Vec<&str> = readme.lines().skip_while(|line| !line.starts_with("| use |")).take_while(|line| line.starts_with('|')).collect();
    assert!(rows.len() > 4, "the README has figures");
    for row in rows {
        assert!(page.lines().any(|line| line == row), "the performance page has no row {row}");
    }
}
