//! `ringkv config`: gives `ringkv-config` the files of this machine, and reports what it makes of them.

use ringkv_config::command::{Files, check, convert};
use ringkv_config::{Config, Host, exit};
use ringkv_io::host;
use std::io::Read;
use std::path::{Path, PathBuf};

/// A stock redis.conf has about 120 KiB.
const FILE_BYTES_MAX: usize = 4 << 20;

struct Machine;

impl Files for Machine {
    /// Redis reads bytes, so a comment in another encoding is no error.
    fn read(&self, path: &Path) -> Result<String, String> {
        let text = host::read_text(path, FILE_BYTES_MAX).or_else(|why| {
            let mut bytes = Vec::new();
            let read = ringkv_io::disk::draft::read_through(path).and_then(|file| file.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes));
            read.ok().filter(|len| *len < FILE_BYTES_MAX).ok_or(why)?;
            Ok::<_, String>(String::from_utf8_lossy(&bytes).replace("\r\n", "\n").replace('\r', "\n"))
        })?;
        let is_garbled = |line: &str| line.contains(['\0', char::REPLACEMENT_CHARACTER]) && !line.trim_start().starts_with('#');
        match text.lines().position(is_garbled) {
            Some(at) => Err(format!("{} line {} is no text in UTF-8", path.display(), at + 1)),
            None => Ok(text),
        }
    }

    fn names(&self, folder: &Path) -> Vec<String> {
        host::names(folder).unwrap_or_default()
    }
}

/// Prints the configuration that files of Redis become. Returns the exit code.
pub fn from_redis(paths: &[PathBuf], print: &dyn Fn(&str), warn: &dyn Fn(&str)) -> i32 {
    match convert(paths, &Machine) {
        Ok(done) => {
            print(&done.text);
            done.warnings.iter().for_each(|warning| warn(warning));
            warn(&format!("lines: {} taken, {} not needed, {} without an equal", done.taken, done.not_needed, done.no_equal));
            if done.no_equal == 0 { exit::CLEAN } else { exit::FAILED }
        }
        Err(why) => {
            warn(&why);
            exit::CONFIG
        }
    }
}

/// The configuration that a node would make of a file.
///
/// # Errors
/// The sentence with which it would refuse to start.
pub fn read(path: &Path, machine: &Host) -> Result<Config, String> {
    let text = host::read_text(path, FILE_BYTES_MAX).map_err(|why| format!("config cannot be read: {why}"))?;
    check(&text, path, machine).map_err(|refusal| refusal.text)
}
