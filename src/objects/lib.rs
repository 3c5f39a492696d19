//! Objects in S3 or in a folder, with blocking calls. This crate is internal to ringkv and has no stable API.
//!
//! An object is written once and whole, and is durable when the call returns. Slashes in names make folders. Errors are sentences.

use futures_util::StreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use ringkv_io::host;
use ringkv_io::trouble::explain_at;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The library repeats a failed request for this long.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// For files and name lookups.
const THREADS_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Without its folder.
    pub name: String,
    pub bytes: u64,
    pub modified_ms: u64,
}

/// The direct contents of a folder, sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    pub folders: Vec<String>,
    pub objects: Vec<Object>,
}

/// Threads can share it.
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    prefix: Key,
    /// None for S3.
    folder: Option<PathBuf>,
    runtime: tokio::runtime::Runtime,
}

/// Whether a place is written as a URL.
pub fn is_url(place: &Path) -> bool {
    place.to_string_lossy().split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'))
}

/// One line, with the root cause.
fn explain(error: Error) -> String {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let (text, cause) = (error.to_string(), causes.last().map(ToString::to_string).unwrap_or_default());
    if text.contains(&cause) { text } else { format!("{text}: {cause}") }.replace(char::is_control, " ")
}

/// The library panics on text that fits no URL or header, so that is checked here.
fn open_s3(url: &str, endpoint: Option<&str>) -> Result<(Arc<dyn ObjectStore>, Key), String> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, Token};
    let is_made_of = |text: &str, signs: &str| !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it));
    let parts = url.strip_prefix("s3://").map(|rest| rest.split_once('/').unwrap_or((rest, "")));
    let parts = parts.filter(|(bucket, _)| is_made_of(bucket, "-._")).and_then(|(bucket, prefix)| Some((bucket, Key::parse(prefix).ok()?)));
    let (bucket, prefix) = parts.ok_or_else(|| format!("`{url}` is neither a folder nor s3://BUCKET/PREFIX"))?;
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let setting = |key| builder.get_config_value(&key);
    if setting(Region).is_some_and(|region| !is_made_of(&region, "-._")) {
        return Err("AWS_REGION is not the name of a region".to_owned());
    }
    if let Some(key) = [AccessKeyId, Token].into_iter().find(|key| setting(*key).is_some_and(|text| text.contains(char::is_control))) {
        return Err(format!("{} contains a control character", key.as_ref().to_uppercase()));
    }
    if let Some(endpoint) = endpoint.map(str::to_owned).or_else(|| setting(S3Endpoint)).or_else(|| setting(Endpoint)) {
        let parsed = reqwest::Url::parse(&endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let parsed = parsed.filter(|url| is_made_of(url.as_str(), "-._~:/[]"));
        let parsed = parsed.ok_or_else(|| format!("the endpoint `{endpoint}` is no URL; write https://HOST:PORT"))?;
        builder = builder.with_allow_http(parsed.scheme() == "http").with_config(S3Endpoint, parsed.as_str().trim_end_matches('/'));
    }
    // This fails only if a provider is installed already.
    #[allow(deprecated, reason = "ring is the only provider that needs no more than a C compiler")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let store = builder.with_retry(RetryConfig { retry_timeout: RETRY_TIME, ..RetryConfig::default() }).build().map_err(explain)?;
    Ok((Arc::new(store), prefix))
}

impl Store {
    /// Opens a folder or `s3://bucket/prefix`. S3 takes its settings from the `AWS_` variables; `endpoint` wins over them.
    pub fn open(place: &Path, endpoint: Option<&str>, creates_folder: bool) -> Result<Store, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(THREADS_MAX).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        if is_url(place) {
            let (objects, prefix) = open_s3(&place.to_string_lossy(), endpoint)?;
            return Ok(Store { objects, prefix, folder: None, runtime });
        }
        if endpoint.is_some() {
            return Err(format!("an endpoint goes only with s3://BUCKET/PREFIX, and {} is a folder", place.display()));
        }
        let created = if creates_folder { host::create_private_dirs(place) } else { Ok(()) };
        created.and_then(|()| host::names(place)).map_err(|error| explain_at(place, error))?;
        let objects = Arc::new(LocalFileSystem::new_with_prefix(place).map_err(explain)?.with_fsync(true));
        Ok(Store { objects, prefix: Key::default(), folder: Some(place.to_owned()), runtime })
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.parts().chain(Key::from(name).parts()).collect()
    }

    /// False: the name is taken, perhaps by an earlier try of this call.
    pub fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, String> {
        match self.runtime.block_on(self.objects.put_opts(&self.key(name), bytes.into(), PutMode::Create.into())) {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(explain(error)),
        }
    }

    /// None: it does not exist.
    pub fn get(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        self.get_all(&[name.to_owned()]).remove(0)
    }

    /// Reads objects concurrently.
    pub fn get_all(&self, names: &[String]) -> Vec<Result<Option<Vec<u8>>, String>> {
        let begin = |name: &String| {
            let (objects, key) = (self.objects.clone(), self.key(name));
            self.runtime.spawn(async move { objects.get(&key).await?.bytes().await })
        };
        let mut found = Vec::new();
        for task in Vec::from_iter(names.iter().map(begin)) {
            found.push(match self.runtime.block_on(task) {
                Ok(Ok(bytes)) => Ok(Some(bytes.into())),
                Ok(Err(Error::NotFound { .. })) => Ok(None),
                Ok(Err(error)) => Err(explain(error)),
                Err(error) => Err(error.to_string()),
            });
        }
        found
    }

    /// A folder that does not exist is empty.
    pub fn list(&self, folder: &str) -> Result<Listing, String> {
        let found = self.runtime.block_on(self.objects.list_with_delimiter(Some(&self.key(folder)))).map_err(explain)?;
        let name_of = |key: &Key| key.filename().unwrap_or_default().to_owned();
        let mut listing = Listing { folders: found.common_prefixes.iter().map(name_of).collect(), objects: Vec::new() };
        for object in found.objects {
            let modified_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
            listing.objects.push(Object { name: name_of(&object.location), bytes: object.size, modified_ms });
        }
        listing.folders.sort();
        listing.objects.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(listing)
    }

    /// Objects that do not exist are no error.
    pub fn remove(&self, names: &[String]) -> Result<(), String> {
        let keys = Vec::from_iter(names.iter().map(|name| Ok(self.key(name))));
        let mut outcomes = self.objects.delete_stream(Box::pin(futures_util::stream::iter(keys)));
        loop {
            match self.runtime.block_on(outcomes.next()) {
                None => return Ok(()),
                Some(Ok(_) | Err(Error::NotFound { .. })) => {}
                Some(Err(error)) => return Err(explain(error)),
            }
        }
    }

    /// Removes the objects of a folder, and the temporary files that killed writers have left in it.
    pub fn remove_folder(&self, folder: &str) -> Result<(), String> {
        match self.folder.as_ref().map(|root| root.join(folder)) {
            Some(path) => host::remove_folder(&path).map_err(|error| explain_at(&path, error)),
            None => self.remove(&Vec::from_iter(self.list(folder)?.objects.iter().map(|object| format!("{folder}/{}", object.name)))),
        }
    }
}
