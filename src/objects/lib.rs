//! Objects in S3 or in a folder, with blocking calls. This crate is internal to ringkv and has no stable API.
//!
//! An object is written once and whole, and is durable when the call returns. Slashes in names make folders. Errors are sentences.
//!
//! The library repeats no create-only upload after a reset or a timeout, and reports 409 like a taken name. So `Store::repeat` repeats all
//! requests, and the library none.

use futures_util::StreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig};
use ringkv_io::disk::trouble::explain_at;
use ringkv_io::host;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A failed request is tried so often, and for so long. A writer then goes on by itself.
const TRIES_MIN: u32 = 4;
const PATIENCE: Duration = Duration::from_secs(10);
/// A reader would lose its work, so it waits longer for a store that has answered before.
const READER_PATIENCE: Duration = Duration::from_secs(300);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// One request of S3 removes so many objects.
const REMOVED_TOGETHER: usize = 1000;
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
    is_writer: bool,
    has_answered: AtomicBool,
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

/// Whether an error of S3 may pass. The library keeps the status of a reply in a private type, so this reads its text.
fn may_pass(error: &Error) -> bool {
    let text = error.to_string();
    match text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok()) {
        Some(408 | 409 | 412 | 429 | 500 | 502..=599) => true,
        Some(400) => ["RequestTimeout", "IncompleteBody", "BadDigest", "SHA256Mismatch"].iter().any(|code| text.contains(code)),
        Some(_) => false,
        None => matches!(error, Error::Generic { .. }),
    }
}

async fn read(objects: Arc<dyn ObjectStore>, key: Key) -> Result<Option<Vec<u8>>, Error> {
    match async { objects.get(&key).await?.bytes().await }.await {
        Err(Error::NotFound { .. }) => Ok(None),
        bytes => Ok(Some(bytes?.into())),
    }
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
    // Object Lock takes no upload without a checksum. The signature needs the same hash, so it costs nothing.
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    // This fails only if a provider is installed already.
    #[allow(deprecated, reason = "ring is the only provider that needs no more than a C compiler")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let store = builder.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() }).build().map_err(explain)?;
    Ok((Arc::new(store), prefix))
}

impl Store {
    /// Opens a folder or `s3://bucket/prefix`. S3 takes its settings from the `AWS_` variables; `endpoint` wins over them.
    pub fn open(place: &Path, endpoint: Option<&str>, is_writer: bool) -> Result<Store, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(THREADS_MAX).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        if is_url(place) {
            let (objects, prefix) = open_s3(&place.to_string_lossy(), endpoint)?;
            return Ok(Store { objects, prefix, folder: None, runtime, is_writer, has_answered: AtomicBool::new(false) });
        }
        if endpoint.is_some() {
            return Err(format!("an endpoint goes only with s3://BUCKET/PREFIX, and {} is a folder", place.display()));
        }
        let created = if is_writer { host::create_private_dirs(place) } else { Ok(()) };
        created.and_then(|()| host::names(place)).map_err(|error| explain_at(place, error))?;
        let objects = Arc::new(LocalFileSystem::new_with_prefix(place).map_err(explain)?.with_fsync(true));
        Ok(Store {
            objects,
            prefix: Key::default(),
            folder: Some(place.to_owned()),
            runtime,
            is_writer,
            has_answered: AtomicBool::new(false),
        })
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.parts().chain(Key::from(name).parts()).collect()
    }

    fn repeat<T>(&self, request: impl AsyncFn() -> Result<T, Error>) -> Result<T, String> {
        let patience = if !self.is_writer && self.has_answered.load(Ordering::Relaxed) { READER_PATIENCE } else { PATIENCE };
        let (began, mut pause, mut tries) = (host::mono(), PAUSE_MIN, 1);
        loop {
            match self.runtime.block_on(request()) {
                Err(error) if self.folder.is_none() && may_pass(&error) && (tries < TRIES_MIN || host::mono().since(began) < patience) => {}
                outcome => return outcome.inspect(|_| self.has_answered.store(true, Ordering::Relaxed)).map_err(explain),
            }
            host::sleep(pause);
            (pause, tries) = (PAUSE_MAX.min(2 * pause), tries + 1);
        }
    }

    /// False: the name is taken by an object with other bytes.
    pub fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, String> {
        let (key, payload) = (self.key(name), PutPayload::from(bytes));
        self.repeat(async || match self.objects.put_opts(&key, payload.clone(), PutMode::Create.into()).await {
            // Some try may have stored it, and a server may say so by a reset during the upload. After 409, none may have.
            Err(error) if matches!(error, Error::AlreadyExists { .. }) || self.folder.is_none() && may_pass(&error) => {
                let found = read(self.objects.clone(), key.clone()).await?.ok_or(error)?;
                Ok(payload.iter().all(|bytes| *bytes == found))
            }
            put => put.map(|_| true),
        })
    }

    /// None: it does not exist.
    pub fn get(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        self.get_all(&[name.to_owned()]).remove(0)
    }

    /// Reads objects concurrently.
    pub fn get_all(&self, names: &[String]) -> Vec<Result<Option<Vec<u8>>, String>> {
        let fetch = |name: &String| read(self.objects.clone(), self.key(name));
        let (tasks, mut found) =
            (Vec::from_iter(names.iter().map(|name| self.runtime.spawn(fetch(name)))), Vec::<Result<_, String>>::new());
        for (name, task) in names.iter().zip(tasks) {
            let failure = found.iter().find(|earlier| earlier.is_err()).cloned();
            found.push(match self.runtime.block_on(task) {
                Ok(Ok(bytes)) => Ok(bytes),
                _ => failure.unwrap_or_else(|| self.repeat(async || fetch(name).await)),
            });
        }
        found
    }

    /// A folder that does not exist is empty.
    pub fn list(&self, folder: &str) -> Result<Listing, String> {
        let found = self.repeat(async || self.objects.list_with_delimiter(Some(&self.key(folder))).await)?;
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
        names.chunks(REMOVED_TOGETHER).try_for_each(|names| {
            self.repeat(async || {
                let keys = Vec::from_iter(names.iter().map(|name| Ok(self.key(name))));
                let outcomes: Vec<_> = self.objects.delete_stream(Box::pin(futures_util::stream::iter(keys))).collect().await;
                outcomes.into_iter().filter_map(Result::err).find(|error| !matches!(error, Error::NotFound { .. })).map_or(Ok(()), Err)
            })
        })
    }

    /// Removes the objects of a folder, and the temporary files that killed writers have left in it.
    pub fn remove_folder(&self, folder: &str) -> Result<(), String> {
        match self.folder.as_ref().map(|root| root.join(folder)) {
            Some(path) => host::remove_folder(&path).map_err(|error| explain_at(&path, error)),
            None => self.remove(&Vec::from_iter(self.list(folder)?.objects.iter().map(|object| format!("{folder}/{}", object.name)))),
        }
    }
}
