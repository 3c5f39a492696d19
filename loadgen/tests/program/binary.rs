//! The binary as scripts use it: exit codes, the JSON file, an orderly end at SIGTERM.

use crate::server::{Fault, Server};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

fn start(server: &Server, flags: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.arg("--target").arg(format!("native://{}", server.address)).args(["--seed", "1"]).args(flags.split_whitespace());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn finish(child: Child) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
    (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

fn file(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("loadgen-binary-{}-{name}", std::process::id()))
}

#[test]
fn a_run_prints_progress_a_table_and_json() {
    let server = Server::start(Fault::None, 2);
    let json = file("json");
    let flags = format!("--rate 500 --requests 1500 --keys 100 --conns 4 --preload --check --json {}", json.display());
    let (code, out, err) = finish(start(&server, &flags));
    assert_eq!(code, Some(0), "{out}{err}");
    assert!(out.contains("\nget ") && out.contains("wanted 500/s") && out.contains("0 wrong, 0 lost"), "{out}");
    assert!(err.lines().any(|line| line.starts_with("load    1 s") && line.contains("/s  p50")), "{err}");
    let text = std::fs::read_to_string(&json).unwrap();
    assert!(text.contains("\"rate_wanted\": 500.000") && text.contains("\"lost\": 0") && text.contains("\"p999_us\": "), "{text}");
    std::fs::remove_file(&json).unwrap();
}

#[test]
fn exit_codes_tell_how_a_run_ended() {
    let server = Server::start(Fault::LosesWrites, 1);
    let load = "--closed --quiet --requests 4000 --keys 100 --conns 2 --mix get=1,put=1 --check";
    assert_eq!(finish(start(&server, load)).0, Some(1));
    assert_eq!(finish(start(&server, "--mix nothing")).0, Some(2));
    let server = Server::start(Fault::DiesAt(100), 1);
    let (code, _, err) = finish(start(&server, load));
    assert!(code == Some(3) && err.contains("went away"), "{err}");
    assert_eq!(finish(start(&server, load)).0, Some(4));
}

#[test]
fn a_signal_ends_a_run_with_its_report_and_its_journal() {
    let server = Server::start(Fault::None, 1);
    let journal = file("journal");
    let flags = format!("--closed --quiet --requests 1G --keys 100 --mix get=1,put=1 --check --journal {}", journal.display());
    let child = start(&server, &flags);
    server.wait_for(5000);
    assert!(Command::new("kill").args(["-TERM", &child.id().to_string()]).status().unwrap().success());
    let (code, out, _) = finish(child);
    assert_eq!(code, Some(3));
    assert!(out.contains("ended     interrupted"), "{out}");
    let (code, out, err) = finish(start(&server, &format!("--quiet --verify-journal {}", journal.display())));
    assert_eq!(code, Some(0), "{out}{err}");
    assert!(out.contains("100 answers judged, 0 wrong, 0 lost"), "{out}");
    std::fs::remove_file(&journal).unwrap();
}

fn tool(line: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    finish(command.args(line.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
}

#[test]
fn shares_make_one_checked_run_and_one_report() {
    let server = Server::start(Fault::None, 2);
    let [first, second, all, log] = ["1.json", "2.json", "all.json", "hlog"].map(|name| file(name).display().to_string());
    let load = "--quiet --requests 3001 --keys 51 --conns 4 --dist zipf --mix get=4,put=2,del=1,rmw=1 --preload --check";
    for child in [(1, &first), (2, &second)].map(|(share, json)| start(&server, &format!("{load} --share {share}/2 --json {json}"))) {
        let (code, out, err) = finish(child);
        assert!(code == Some(0) && !out.contains("another generator"), "{out}{err}");
    }
    assert_eq!(tool(&format!("merge {first} {second} --json {all} --hdr-log {log}")).0, Some(0));
    assert_eq!(loadgen::saved::read(all.as_ref()).unwrap().tally.planned(), 3001);
    assert!(std::fs::read_to_string(&log).unwrap().contains("\nTag=rmw,"));
    let (code, out, _) = tool(&format!("merge {first} --min-rate 1"));
    assert!(code == Some(6) && out.ends_with("verdict   not shown: the result of share 2/2 is missing\n"), "{out}");
    assert_eq!([tool(&format!("merge {first} {all}")).0, tool(&format!("merge {log}")).0], [Some(2); 2]);
    assert!(tool(&format!("compare {first} {all}")).1.contains("\nrmw p99 µs"));
    assert_eq!(finish(start(&server, "--start-at 1")).0, Some(2));
    [first, second, all, log].iter().for_each(|path| std::fs::remove_file(path).unwrap());
}

#[test]
fn a_divided_fill_goes_on_where_it_has_ended() {
    let (dying, path) = (Server::start(Fault::DiesAt(600), 1), file("fill"));
    let fill = |server: &Server, share: u32| {
        finish(start(server, &format!("--fill --keys 2001 --conns 1 --pipeline 4 --share {share}/2 --resume {}", path.display())))
    };
    assert_eq!(fill(&dying, 2).0, Some(3));
    let server = Server::start_on("127.0.0.1:0".parse().unwrap(), Fault::None, 1, dying.store.clone());
    assert_eq!(fill(&server, 2).0, Some(0));
    assert!((402..=410).contains(&server.requests()), "{}", server.requests());
    assert_eq!(fill(&server, 2).1, "fill      already complete: 1001 keys\n");
    assert!(fill(&server, 1).2.contains("starting over"));
    assert_eq!(server.store.lock().unwrap().len(), 2001);
    std::fs::remove_file(&path).unwrap();
}

#[test]
fn refusals_fail_a_fill_and_a_bound() {
    let server = Server::start(Fault::Refuses(ringkv::client::ErrorCode::DiskFull), 1);
    for (flags, verdict) in [("--fill", "failed: fill\n"), ("--requests 500 --min-availability 99", "failed: availability\n")] {
        let (code, out, _) = finish(start(&server, &format!("--keys 500 --conns 2 {flags}")));
        assert!(code == Some(5) && out.ends_with(verdict), "{out}");
    }
}

#[test]
fn a_search_prints_its_steps_and_draws_them() {
    let server = Server::start(Fault::None, 1);
    let (html, json) = (file("html"), file("find.json"));
    let files = format!("--html {} --json {}", html.display(), json.display());
    // A bound that no rate breaks, so that it ends where the rate is not reached.
    let flags =
        format!("--find-p99-us 60000000 --rate 500 --warmup 0.05 --seconds 0.2 --keys 100 --conns 2 --dist hotspot:0.1,0.9 {files}");
    let (code, out, err) = finish(start(&server, &flags));
    assert_eq!(code == Some(0), !out.contains("\nfound     no rate"), "{out}{err}");
    let seeds = Vec::from_iter(err.lines().filter_map(|line| Some(line.split_once(", seed ")?.1)));
    assert!(seeds.len() > 1 && std::collections::BTreeSet::from_iter(&seeds).len() == seeds.len(), "{err}");
    assert!(out.contains("\nstep ") && out.contains("\nfound ") && err.lines().any(|line| line.starts_with("bracket ")), "{out}{err}");
    let text = std::fs::read_to_string(&json).unwrap();
    assert!(text.contains("\"find\": {\"p99_us\": 60000000.000") && text.contains("\"steps\": [{"), "{text}");
    let page = std::fs::read_to_string(&html).unwrap();
    assert!(page.contains("<h2>Search</h2>") && page.matches("<svg").count() == 4 && page.ends_with("</html>\n"), "{page}");
    [html, json].iter().for_each(|path| std::fs::remove_file(path).unwrap());
}
