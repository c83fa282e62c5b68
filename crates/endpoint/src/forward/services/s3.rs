//! The KMS calls of S3. Objects are streamed in both directions, whatever their size.
//!
//! | Operation | Calls |
//! |---|---|
//! | PutObject, CreateMultipartUpload | GenerateDataKey |
//! | GetObject, SelectObjectContent, UploadPart, HeadObject with `ChecksumMode` | Decrypt |
//! | CompleteMultipartUpload of an upload with a checksum | Decrypt |
//! | CopyObject, UploadPartCopy | Decrypt for the source, and then as above |
//!
//! Deviation: AWS caches the data keys of Bucket Keys and of uploads. Keyrum calls KMS each time.

mod address;
mod encryption;

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use http_body_util::{Either, Full};
use hyper::http::request::Parts;
use hyper::{Method, header};
use keyrum_server::ApiError;
use keyrum_server::http::RequestBody;
use keyrum_server::protocol::query_response::member;
use keyrum_server::role_url::route_path;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::sts::percent_encode;
use keyrum_types::Region;
use tokio::sync::watch;
use tokio::time::timeout;

use self::address::{Action, Address, COPY_SOURCE, HostBucket, has_checksum, parameter, setting};
use self::encryption::{Encryption, Stored};
use super::failure::Failure;
use super::questions::{Answer, Questions};
use super::seals::{Seal, Sealed, id_of};
use super::visit::{Visit, relay};
use crate::executor::HttpResponse;
use crate::forward::Relayed;
use crate::forward::outage::drain;

/// The size up to which an object is read before its Decrypt, in bytes. That frees its connection to the upstream.
const BUFFERED_BYTES_MAX: u64 = 64 << 10;

/// How long a larger object's connection waits for Decrypt. After that, the object is requested again.
const CONNECTION_HOLD: Duration = Duration::from_millis(200);

/// How long a read waits for the seal of a concurrent write, whose response is still on its way.
const SEAL_WAIT: Duration = Duration::from_secs(2);

/// Responds to a request for S3.
pub(super) async fn serve(visit: &Visit<'_>, body: RequestBody) -> Relayed {
    let parts = visit.parts();
    let has_sigv4 = matches!(SignatureClaim::parse(parts), Ok(Some(_)));
    let is_signed =
        has_sigv4 || parts.headers.contains_key(header::AUTHORIZATION) || parameter(parts, "AWSAccessKeyId").is_some();
    if !is_signed {
        return serve_anonymous(visit, body).await;
    }
    let Some(address) = address_of(parts, &visit.questions).await else { return visit.pass_on(body).await };

    let action = Action::of(parts, &address);
    let request = ObjectRequest { visit, address, has_sigv4 };
    match action {
        Action::Get => request.get(body).await,
        Action::GetChecksum => request.get_checksum(body).await,
        Action::GetChecksumAttribute => request.get_checksum_attribute(body).await,
        Action::Select => request.select(body).await,
        Action::Put => request.put(body).await,
        Action::CreateUpload => request.create_upload(body).await,
        Action::UploadPart(upload) => request.upload_part(&upload, body).await,
        Action::CompleteUpload(upload) => request.complete_upload(&upload, body).await,
        Action::AbortUpload(upload) => {
            let response = visit.pass_on(body).await?;
            if response.status().is_success() {
                visit.services().seals.remove(&request.upload_id(&upload));
            }
            Ok(response)
        }
        Action::ChangeBucket => {
            if parts.method == Method::PUT && parameter(parts, "replication").is_some() {
                visit.client.notice("Keyrum does not judge the keys and the role of S3's replication").await;
            }
            visit.pass_on_change(body).await
        }
        Action::Other => visit.pass_on(body).await,
    }
}

/// Responds to a request that has no signature in its head. It need not be for S3, so the upstream gets no questions.
async fn serve_anonymous(visit: &Visit<'_>, mut body: RequestBody) -> Relayed {
    let parts = visit.parts();
    if Encryption::of_request(parts).uses_kms() {
        drain(&mut body).await;
        return Err(visit.reject(needs_sigv4(visit)));
    }

    let response = visit.pass_on(body).await?;
    if response.status().is_client_error() || response.status().is_server_error() {
        return Ok(response);
    }
    let is_form_upload = setting(parts, "content-type").is_some_and(|kind| kind.starts_with("multipart/form-data"))
        && !route_path(&parts.uri).trim_matches('/').contains('/');
    let uses_kms = Encryption::of_response(response.headers()).uses_kms();
    match parts.method {
        Method::POST if is_form_upload => {
            visit.client.notice("Keyrum does not judge a form upload, but it judges the object's reads").await;
        }
        Method::GET if uses_kms => return Err(visit.reject(needs_sigv4(visit))),
        Method::PUT if uses_kms => visit.client.notice("AWS rejects an anonymous write under a KMS key").await,
        _ => {}
    }
    Ok(response)
}

fn needs_sigv4(visit: &Visit<'_>) -> Failure {
    let message =
        "Requests specifying Server Side Encryption with AWS KMS managed keys require AWS Signature Version 4.";
    visit.own_failure(ApiError::client("InvalidArgument", message))
}

/// Returns the Regions of a request's bucket, and of the bucket that it copies from.
pub(super) async fn bucket_regions(parts: &Parts, questions: &Questions<'_>) -> Vec<Region> {
    let addresses = [address_of(parts, questions).await, copy_source(parts).map(|(address, _)| address)];
    let mut regions = Vec::new();
    for address in addresses.into_iter().flatten() {
        regions.extend(location(&address.bucket, questions).await.ok().flatten());
    }
    regions
}

async fn address_of(parts: &Parts, questions: &Questions<'_>) -> Option<Address> {
    let host_bucket = match HostBucket::of(parts) {
        HostBucket::Named(bucket) => Some(bucket),
        // CreateBucket has no other place for its bucket, which does not exist yet.
        HostBucket::Possible(label) if route_path(&parts.uri) == "/" => Some(label),
        HostBucket::Possible(label) => matches!(location(label, questions).await, Ok(Some(_))).then_some(label),
        HostBucket::None => None,
    };
    Address::of(parts, host_bucket)
}

/// Returns the object that a request copies, and its encoded path with the version.
fn copy_source(parts: &Parts) -> Option<(Address, String)> {
    let path = format!("/{}", setting(parts, COPY_SOURCE)?.trim_start_matches('/').replace(' ', "%20"));
    Some((Address::at(path.split('?').next()?)?, path))
}

/// Returns a bucket's Region.
async fn location(bucket: &str, questions: &Questions<'_>) -> Answer<Region> {
    let Some(xml) = questions.bucket_setting(bucket, "location").await? else { return Ok(None) };
    let xml = String::from_utf8_lossy(&xml);
    // The element is the root, with a namespace, or is nested in another of the same name.
    let Some((_, rest)) = xml.split_once("<LocationConstraint") else {
        return Err("the upstream's response to Keyrum's GET ?location names no Region".to_owned());
    };
    let mut texts = rest.split('<').filter_map(|piece| Some(piece.split_once('>')?.1.trim()));
    let name = match texts.find(|text| !text.is_empty()) {
        None => "us-east-1",
        Some("EU") => "eu-west-1",
        Some(name) => name,
    };
    name.parse().map(Some).map_err(|_| format!("the location of the bucket {bucket} is not a Region"))
}

/// A signed request for an object.
struct ObjectRequest<'v> {
    visit: &'v Visit<'v>,
    address: Address,
    has_sigv4: bool,
}

impl ObjectRequest<'_> {
    async fn get(&self, body: RequestBody) -> Relayed {
        let visit = self.visit;
        let response = visit.pass_on(body).await?;
        let stored = Stored::new(&self.address, response.headers(), b"");
        if !response.status().is_success() || !self.is_sealed(&stored) {
            return Ok(response);
        }

        let mut opening = pin!(self.open(&stored));
        if content_length(response.headers()).is_some_and(|size| size <= BUFFERED_BYTES_MAX) {
            let response = visit.buffer(response).await?;
            opening.await.map_err(|failure| visit.reject(failure))?;
            return Ok(relay(response));
        }
        if let Ok(opened) = timeout(CONNECTION_HOLD, &mut opening).await {
            opened.map_err(|failure| visit.reject(failure))?;
            return Ok(response);
        }

        // KMS is slow or hangs, which must not use up the connections to the upstream.
        drop(response);
        opening.await.map_err(|failure| visit.reject(failure))?;
        let response = visit.pass_on(Either::Right(Full::default())).await?;
        let newest = Stored::new(&self.address, response.headers(), b"");
        if response.status().is_success() && newest.id != stored.id {
            self.open(&newest).await.map_err(|failure| visit.reject(failure))?;
        }
        Ok(response)
    }

    /// Responds to a HeadObject that asks for the checksum, which S3 encrypts like the data.
    async fn get_checksum(&self, body: RequestBody) -> Relayed {
        let visit = self.visit;
        let response = visit.buffer(visit.pass_on(body).await?).await?;
        if response.status().is_success() {
            let stored = Stored::new(&self.address, response.headers(), b"");
            self.open(&stored).await.map_err(|failure| visit.reject(failure))?;
        }
        Ok(relay(response))
    }

    /// Passes on a GetObjectAttributes that asks for the checksum, with a notice if the object uses KMS.
    async fn get_checksum_attribute(&self, body: RequestBody) -> Relayed {
        let visit = self.visit;
        let response = visit.buffer(visit.pass_on(body).await?).await?;
        if response.status().is_success()
            && let Some(headers) = visit.known(visit.questions.object_headers(&self.encoded_path()).await).await
            && self.is_sealed(&Stored::new(&self.address, &headers, b""))
        {
            let cause = "AWS does not document whether GetObjectAttributes needs the key to return a checksum";
            visit.client.notice(cause).await;
        }
        Ok(relay(response))
    }

    /// Returns the path of the request's object, with its version.
    fn encoded_path(&self) -> String {
        let path = format!("/{}/{}", self.address.bucket, percent_encode(&self.address.key));
        match parameter(self.visit.parts(), "versionId") {
            Some(version) => format!("{path}?versionId={}", percent_encode(&version)),
            None => path,
        }
    }

    async fn select(&self, mut body: RequestBody) -> Relayed {
        let opened = self.open_at(&self.address, &self.encoded_path()).await;
        self.unless_failed(opened, &mut body).await?;
        self.visit.pass_on(body).await
    }

    async fn put(&self, mut body: RequestBody) -> Relayed {
        let visit = self.visit;
        let sealed = match self.open_source().await {
            Ok(true) => self.seal().await,
            source => source.map(|_| None),
        };
        let seal = self.unless_failed(sealed, &mut body).await?;

        let _in_flight = visit.services().object_writes.begin(&self.address);
        let response = visit.pass_on(body).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        let response = visit.buffer(response).await?;
        self.keep(&Stored::new(&self.address, response.headers(), response.body()), seal.map(Sealed::from)).await;
        Ok(relay(response))
    }

    async fn create_upload(&self, mut body: RequestBody) -> Relayed {
        let visit = self.visit;
        let seal = self.unless_failed(self.seal().await, &mut body).await?;

        let response = visit.buffer(visit.pass_on(body).await?).await?;
        if let Some(upload) = member(response.body(), "UploadId") {
            // An upload without KMS is kept too, which tells it from one that Keyrum never saw.
            let sealed = Sealed { has_checksum: has_checksum(visit.parts()), ..seal.map_or_default(Sealed::from) };
            visit.services().seals.insert(&self.upload_id(&upload), sealed);
        }
        Ok(relay(response))
    }

    async fn upload_part(&self, upload: &str, mut body: RequestBody) -> Relayed {
        let visit = self.visit;
        let id = self.upload_id(upload);
        let sealed = visit.services().seals.get(&id);
        let is_unseen = sealed.is_none();
        let opened = match (self.open_source().await, sealed) {
            (Ok(true), Some(sealed)) => self.open_sealed(&id, sealed).await,
            (source, _) => source.map(drop),
        };
        self.unless_failed(opened, &mut body).await?;

        let response = visit.pass_on(body).await?;
        if is_unseen && response.status().is_success() {
            visit
                .client
                .notice("Keyrum did not see the start of this multipart upload, and does not know its key")
                .await;
        }
        Ok(response)
    }

    async fn complete_upload(&self, upload: &str, mut body: RequestBody) -> Relayed {
        let visit = self.visit;
        let id = self.upload_id(upload);
        // S3 combines the checksums of the parts, which it has encrypted.
        if let Some(sealed) = visit.services().seals.get(&id)
            && (sealed.has_checksum || has_checksum(visit.parts()))
        {
            self.unless_failed(self.open_sealed(&id, sealed).await, &mut body).await?;
        }

        let _in_flight = visit.services().object_writes.begin(&self.address);
        let response = visit.buffer(visit.pass_on(body).await?).await?;
        // An error can have status 200.
        if member(response.body(), "ETag").is_some()
            && let Some(sealed) = visit.services().seals.remove(&id)
        {
            let stored = Stored::new(&self.address, response.headers(), response.body());
            self.keep(&stored, (!sealed.seals.is_empty()).then_some(sealed)).await;
        }
        Ok(relay(response))
    }

    fn upload_id(&self, upload: &str) -> String {
        id_of(&["upload", &self.address.bucket, &self.address.key, upload])
    }

    /// Returns the result of the KMS calls before a write, or else receives the body and returns the client's error.
    async fn unless_failed<T>(&self, result: Result<T, Failure>, body: &mut RequestBody) -> Result<T, HttpResponse> {
        if result.is_err() {
            drain(body).await;
        }
        result.map_err(|failure| self.visit.reject(failure))
    }

    /// Returns the seal for a new object, or `None` if it does not use KMS or its bucket is missing.
    async fn seal(&self) -> Result<Option<Seal>, Failure> {
        let (visit, bucket) = (self.visit, &self.address.bucket);
        let mut encryption = Encryption::of_request(visit.parts());
        if encryption.may_use_kms()
            && let Some(rule) = visit.known(visit.questions.bucket_setting(bucket, "encryption").await).await
        {
            encryption = encryption.or_rule(&rule);
        }
        if !encryption.uses_kms() {
            return Ok(None);
        }
        let Some(region) = visit.known(location(bucket, &visit.questions).await).await else { return Ok(None) };
        if !self.has_sigv4 {
            return Err(needs_sigv4(visit));
        }

        let context = encryption.context(&self.address, &region).map_err(|error| visit.own_failure(error))?;
        let kms = visit.client.kms(&region).await.map_err(Failure::for_s3)?;
        kms.generate(encryption.key(), context).await.map(Some).map_err(Failure::for_s3)
    }

    /// Keeps the seal of an object that has been written.
    async fn keep(&self, stored: &Stored, sealed: Option<Sealed>) {
        let services = self.visit.services();
        if let Some(sealed) = sealed {
            return services.seals.insert(&stored.id, sealed);
        }
        // moto applies the bucket's rule even to an object with the customer's own key.
        if stored.encryption.uses_kms() && !Encryption::of_request(self.visit.parts()).may_use_kms() {
            return services.seals.insert(&stored.id, Sealed::default());
        }
        services.seals.remove(&stored.id);
        if stored.encryption.uses_kms() {
            services.answers.forget();
            let cause = format!("Keyrum did not know that the bucket {} uses a KMS key", self.address.bucket);
            self.visit.client.notice(&cause).await;
        }
    }

    /// Opens the source if the request is a copy. Returns false if that is missing, which the upstream must report.
    async fn open_source(&self) -> Result<bool, Failure> {
        match copy_source(self.visit.parts()) {
            Some((address, path)) => self.open_at(&address, &path).await,
            None => Ok(true),
        }
    }

    /// Opens the object at an encoded path. Returns false if it is missing.
    async fn open_at(&self, address: &Address, path: &str) -> Result<bool, Failure> {
        match self.visit.questions.object_headers(path).await {
            Ok(Some(headers)) => self.open(&Stored::new(address, &headers, b"")).await.map(|()| true),
            Ok(None) => Ok(false),
            Err(cause) => {
                self.visit.client.notice(&cause).await;
                Ok(true)
            }
        }
    }

    fn is_sealed(&self, stored: &Stored) -> bool {
        stored.encryption.uses_kms() || self.visit.services().seals.contains(&stored.id)
    }

    /// Makes the Decrypt of a read, if the object uses KMS.
    async fn open(&self, stored: &Stored) -> Result<(), Failure> {
        let (visit, services) = (self.visit, self.visit.services());
        if !self.is_sealed(stored) {
            return Ok(());
        }
        services.object_writes.wait(&stored.address, || services.seals.contains(&stored.id)).await;
        if let Some(sealed) = services.seals.get(&stored.id) {
            return self.open_sealed(&stored.id, sealed).await;
        }

        // Keyrum never saw the write, so only the response says how the object is encrypted.
        let Some(region) = visit.known(location(&stored.address.bucket, &visit.questions).await).await else {
            return Ok(());
        };
        let context = stored.encryption.context(&stored.address, &region).map_err(|error| visit.own_failure(error))?;
        let seal = Seal { region, key: stored.encryption.key().to_owned(), context, ciphertext: None };
        self.open_sealed(&stored.id, seal.into()).await.map_err(|mut failure| {
            if failure.error.code == "AccessDenied" {
                let hint =
                    "Keyrum did not see this object written, so it lacks any encryption context of the writer's.";
                failure.error.message = format!("{}. {hint}", failure.error.message.trim_end_matches('.')).into();
            }
            failure
        })
    }

    async fn open_sealed(&self, id: &str, sealed: Sealed) -> Result<(), Failure> {
        if !self.has_sigv4 && !sealed.seals.is_empty() {
            return Err(needs_sigv4(self.visit));
        }
        self.visit.client.open(id, sealed).await.map_err(Failure::for_s3)
    }
}

fn content_length(headers: &header::HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Counts the writes of each object that the upstream may have stored, but whose seals are not yet kept.
#[derive(Default)]
pub(super) struct WritesInFlight(watch::Sender<BTreeMap<Address, usize>>);

/// Counts one write until it is dropped.
struct WriteInFlight<'w>(&'w WritesInFlight, &'w Address);

impl WritesInFlight {
    fn begin<'w>(&'w self, address: &'w Address) -> WriteInFlight<'w> {
        self.0.send_modify(|counts| *counts.entry(address.clone()).or_default() += 1);
        WriteInFlight(self, address)
    }

    /// Waits until `has_seal` holds, or the object has no write that could still bring the seal.
    async fn wait(&self, address: &Address, has_seal: impl Fn() -> bool) {
        let mut counts = self.0.subscribe();
        let _ = timeout(SEAL_WAIT, counts.wait_for(|counts| !counts.contains_key(address) || has_seal())).await;
    }
}

impl Drop for WriteInFlight<'_> {
    fn drop(&mut self) {
        let Self(writes, address) = self;
        writes.0.send_modify(|counts| match counts.get_mut(*address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(*address);
            }
        });
    }
}
