//! `ringkv certs`: a CA, and a folder with certificate, key and CA for each node.

use ringkv_config::CertsRun;
use ringkv_io::{IpAddr, host};
use ringkv_tls::issue;
use ringkv_tls::node::{Credentials, Files, date};
use ringkv_tls::pem::{FILE_BYTES_MAX, PemFile};

const DAY_S: u64 = 24 * 3600;
const AUTHORITY_DAYS: u64 = 20 * 365;

/// The names of a node, with those that it has on its own machine.
fn names_of(node: &str) -> Result<Vec<String>, String> {
    let mut names: Vec<String> = Vec::new();
    for name in node.split(',').map(|name| name.trim().trim_matches(['[', ']'])).chain(["localhost", "127.0.0.1", "::1"]) {
        let is_label =
            |label: &str| (1..64).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if name.parse::<IpAddr>().is_err() && !name.trim_start_matches("*.").split('.').all(is_label) {
            return Err(format!("`{}` is no name or address of a machine; write db1 or db1,10.0.0.1, without a port", name.escape_debug()));
        }
        names.extend(Some(name.to_owned()).filter(|name| !names.contains(name)));
    }
    Ok(names)
}

/// Errors: a sentence.
pub fn make_certs(run: &CertsRun, print: &dyn Fn(&str)) -> Result<(), String> {
    let nodes = run.nodes.iter().map(|node| names_of(node)).collect::<Result<Vec<_>, _>>()?;
    let (now_s, [ca_path, key_path]) = (host::wall_ms() / 1000, ["ca.crt", "ca.key"].map(|name| run.dir.join(name)));
    // From yesterday on, for clocks that are behind.
    let valid = |days| now_s.saturating_sub(DAY_S)..now_s + days * DAY_S;
    let make_dir = |dir: &std::path::Path| host::create_dirs(dir).map_err(|why| format!("{}: {why}", dir.display()));
    make_dir(&run.dir)?;
    if !ca_path.exists() && !key_path.exists() {
        let ca = issue::authority(&valid(AUTHORITY_DAYS)).map_err(|why| why.to_string())?;
        host::replace_file(&key_path, &ca.key, true)?;
        host::replace_file(&ca_path, &ca.cert, false)?;
        print(&format!("{}: the CA, for clients. Keep {} secret; no node needs it", ca_path.display(), key_path.display()));
    }
    let (ca, ca_key) = (host::read_text(&ca_path, FILE_BYTES_MAX)?, host::read_text(&key_path, FILE_BYTES_MAX)?);
    let foreign =
        |why: String| format!("{} and its key are no valid CA of `ringkv certs`; --dir names another folder ({why})", ca_path.display());
    for names in nodes {
        let (dir, issued) =
            (run.dir.join(&names[0]), issue::node(&ca_key, names, &valid(run.days)).map_err(|why| foreign(why.to_string()))?);
        let texts = [("ca.crt", &ca), ("tls.key", &issued.key), ("tls.crt", &issued.cert)];
        let [ca, key, cert] = texts.map(|(name, text)| PemFile { name: name.into(), bytes: text.clone().into() });
        let checked = Credentials::new(&Files { cert, key, ca: Some(ca) }, true, now_s as i64).map_err(foreign)?;
        make_dir(&dir)?;
        texts.iter().try_for_each(|(name, text)| host::replace_file(&dir.join(name), text, name.ends_with("key")))?;
        print(&format!("{}: for --tls-dir of that node, until {}", dir.display(), date(checked.ends_s)));
    }
    Ok(())
}
