//! `ringkv config --check`: reads the files that a configuration names, as a start does, and leaves ports and the data folder alone.

use super::read_credential;
use super::security::Guard;
use ringkv_config::Config;

/// Whether a node would accept its secrets, certificates and users.
///
/// # Errors
/// The sentence with which it would refuse to start.
pub fn check_files(config: &Config) -> Result<(), String> {
    Guard::new(config)?;
    let credentials = [
        ("secret-file", config.secret_file.as_ref()),
        ("redis-password-file", config.redis_password_file.as_ref().filter(|_| config.redis.is_some())),
        ("cluster-key", config.cluster.as_ref().and_then(|cluster| cluster.key_file.as_ref())),
    ];
    for (key, path) in credentials {
        path.map(|path| read_credential(key, path)).transpose().map_err(|failure| failure.text)?;
    }
    Ok(())
}
