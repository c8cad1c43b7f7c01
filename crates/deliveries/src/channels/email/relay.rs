//! One SMTP session with the operator's mail server.
//!
//! Each recipient is accepted or rejected individually. The server's response to the message decides the outcome, whatever
//! happens afterwards. A failed TLS handshake never falls back to plaintext, and a password leaves this machine unencrypted
//! only with `tls=none`.

use std::net::IpAddr;
use std::time::Duration;

use bowline_outbound::outcome::{AttemptFailure, FailureCause, FailureCode};
use lettre::Address;
use lettre::message::Mailbox;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, CertificateStore, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailBodyParameter, MailParameter};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use tokio::time::{Instant, timeout, timeout_at};

use super::EmailAction;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(20);
const QUIT_TIME_MAX: Duration = Duration::from_millis(500);

pub(super) struct SmtpRelay {
    pub(super) from: Mailbox,
    /// Host and port.
    pub(super) destination: String,
    encryption: SmtpEncryption,
    tls: TlsParameters,
    hello: ClientId,
    credentials: Option<Credentials>,
    allows_plaintext_password: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SmtpEncryption {
    Implicit,
    Required,
    IfOffered,
    Never,
}

/// The result of a session.
#[derive(Default)]
pub(super) struct SmtpSubmissionResult {
    pub(super) accepted: Vec<String>,
    pub(super) rejected: Vec<(Address, SmtpError)>,
    /// The response to the message, if any recipient was accepted.
    pub(super) response: Option<String>,
}

impl SmtpRelay {
    /// Creates the relay from its URL. The error message never contains the password.
    pub(super) fn new(url: &str, from: Mailbox) -> Result<Self, String> {
        let problem = "smtp_url must be a URL such as smtps://user:password@mail.example";
        let url = Url::parse(url).map_err(|_| problem)?;
        let host = url.host_str().ok_or(problem)?;
        let mode = url.query_pairs().find(|(name, _)| name == "tls").map(|(_, mode)| mode);
        let (encryption, port, verifies) =
            match (url.scheme(), mode.as_deref()) {
                ("smtps", _) => (SmtpEncryption::Implicit, 465, true),
                ("smtp", Some("required")) => (SmtpEncryption::Required, 587, true),
                ("smtp", Some("opportunistic")) => (SmtpEncryption::IfOffered, 587, true),
                // Without a password this URL accepts plaintext, so verification would only lock out self-signed relays.
                ("smtp", None) => (SmtpEncryption::IfOffered, 25, url.password().is_some()),
                ("smtp", Some("unverified")) => (SmtpEncryption::IfOffered, 25, false),
                ("smtp", Some("none")) => (SmtpEncryption::Never, 25, false),
                _ => return Err(
                    "smtp_url is invalid: use smtps://, or smtp:// with tls=required, opportunistic, unverified or none"
                        .to_owned(),
                ),
            };
        let mut tls = TlsParameters::builder(host.trim_matches(['[', ']']).to_owned());
        if !verifies {
            tls = tls
                .certificate_store(CertificateStore::None)
                .dangerous_accept_invalid_certs(true)
                .dangerous_accept_invalid_hostnames(true);
        }
        let decode =
            |text: &str| percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| problem);
        let credentials = match url.password() {
            Some(password) => Some(Credentials::new(decode(url.username())?, decode(password)?)),
            None => None,
        };
        let hello = match url.path().trim_matches('/') {
            "" => qualified_host_name().unwrap_or_else(|| ascii_domain(&from.email)),
            name => name.to_owned(),
        };
        Ok(Self {
            from,
            destination: format!("{host}:{}", url.port().unwrap_or(port)),
            encryption,
            tls: tls.build().map_err(|error| format!("smtp_url is invalid: {error}"))?,
            hello: ClientId::Domain(hello),
            credentials,
            allows_plaintext_password: encryption == SmtpEncryption::Never || is_loopback(host),
        })
    }

    pub(super) async fn send(
        &self,
        to: &[Address],
        message: &[u8],
    ) -> Result<SmtpSubmissionResult, AttemptFailure> {
        let deadline = Instant::now() + EmailAction::TIME_MAX;
        let late =
            |_| AttemptFailure::transient(FailureCode::Timeout, "the mail server did not respond in time");
        let mut connection = timeout_at(deadline, self.sign_in()).await.map_err(late)??;
        let mail = self.mail_command(&connection, to, message)?;
        let result =
            timeout_at(deadline, transact(&mut connection, mail, to, message)).await.map_err(late)?;
        // Sends QUIT and closes the connection.
        let _ = timeout(QUIT_TIME_MAX, connection.abort()).await;
        result.map_err(|error| classify_error(&error))
    }

    async fn sign_in(&self) -> Result<AsyncSmtpConnection, AttemptFailure> {
        let mut connection = self.connect().await.map_err(|error| classify_error(&error))?;
        let Some(credentials) = &self.credentials else { return Ok(connection) };
        // An attacker on the network path can remove STARTTLS from the server's greeting.
        if !connection.is_encrypted() && !self.allows_plaintext_password {
            let _ = timeout(QUIT_TIME_MAX, connection.abort()).await;
            let problem = "the mail server offers no STARTTLS, so the password was not sent; set `?tls=none` in smtp_url to \
                           send it unencrypted";
            return Err(AttemptFailure::transient(FailureCode::Connect, problem));
        }
        connection.auth(DEFAULT_MECHANISMS, credentials).await.map_err(|error| classify_error(&error))?;
        Ok(connection)
    }

    async fn connect(&self) -> Result<AsyncSmtpConnection, SmtpError> {
        let implicit = (self.encryption == SmtpEncryption::Implicit).then(|| self.tls.clone());
        let mut connection = AsyncSmtpConnection::connect_tokio1(
            self.destination.as_str(),
            Some(CONNECT_TIME_MAX),
            &self.hello,
            implicit,
            None,
        )
        .await?;
        if self.encryption == SmtpEncryption::Required
            || (self.encryption == SmtpEncryption::IfOffered && connection.can_starttls())
        {
            connection.starttls(self.tls.clone(), &self.hello).await?;
        }
        Ok(connection)
    }

    fn mail_command(
        &self,
        connection: &AsyncSmtpConnection,
        to: &[Address],
        message: &[u8],
    ) -> Result<Mail, AttemptFailure> {
        let is_international =
            to.iter().chain([&self.from.email]).any(|address| !address.to_string().is_ascii());
        let mut parameters = Vec::new();
        for (is_needed, extension, parameter) in [
            (is_international, Extension::SmtpUtfEight, MailParameter::SmtpUtfEight),
            (
                !message.is_ascii(),
                Extension::EightBitMime,
                MailParameter::Body(MailBodyParameter::EightBitMime),
            ),
        ] {
            if is_needed && !connection.server_info().supports_feature(extension) {
                return Err(AttemptFailure::caused_by_action(
                    FailureCode::Smtp,
                    format!("a non-ASCII address needs a server with {extension}"),
                ));
            }
            parameters.extend(is_needed.then_some(parameter));
        }
        Ok(Mail::new(Some(self.from.email.clone()), parameters))
    }
}

async fn transact(
    connection: &mut AsyncSmtpConnection,
    mail: Mail,
    to: &[Address],
    message: &[u8],
) -> Result<SmtpSubmissionResult, SmtpError> {
    connection.command(mail).await?;
    let mut submission = SmtpSubmissionResult::default();
    for address in to {
        match connection.command(Rcpt::new(address.clone(), Vec::new())).await {
            Ok(_) => submission.accepted.push(address.to_string()),
            Err(error) if error.status().is_some() => submission.rejected.push((address.clone(), error)),
            Err(error) => return Err(error),
        }
    }
    if !submission.accepted.is_empty() {
        connection.command(Data).await?;
        submission.response = connection.message(message).await?.first_line().map(str::to_owned);
    }
    Ok(submission)
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Many servers reject an EHLO name that is not fully qualified, such as a container's.
fn qualified_host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    (name.contains('.') && !name.starts_with("localhost")).then(|| name.trim().to_owned())
}

/// EHLO needs the Punycode form of an internationalized domain.
fn ascii_domain(address: &Address) -> String {
    let url = Url::parse(&format!("http://{}", address.domain())).ok();
    url.as_ref().and_then(Url::domain).unwrap_or(address.domain()).to_owned()
}

/// Classifies an SMTP error: 5xx codes are permanent and 4xx codes are transient (RFC 5321, section 4.2.1).
pub(super) fn classify_error(error: &SmtpError) -> AttemptFailure {
    let status = error.status().map(|status| status.to_string());
    let fault = match status.as_deref() {
        // The message is too large, or was rejected because of its content.
        Some("552" | "554") => FailureCause::Event,
        Some(_) if error.is_permanent() => FailureCause::Refused,
        _ => FailureCause::Transient { retry_after: None },
    };
    let code = match status {
        Some(_) => FailureCode::Smtp,
        None if error.is_timeout() => FailureCode::Timeout,
        None => FailureCode::Connect,
    };
    AttemptFailure::new(code, error.to_string(), fault)
}
