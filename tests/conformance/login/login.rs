//! Logs in with the Rust crate etcd-client: see ../logins.ts.
use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions, WatchOptions};
use std::{env, error::Error, fs::read};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().collect();
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(read("ca.crt")?))
        .identity(Identity::from_pem(read("tls.crt")?, read("tls.key")?));
    let mut options = ConnectOptions::new().with_tls(tls);
    if !args[2].is_empty() {
        options = options.with_user(&args[2], &args[3]);
    }
    let mut client = Client::connect([format!("https://localhost:{}", args[1])], Some(options)).await?;
    let revision = client.put("alice/rust", "hello", None).await?.header().unwrap().revision();
    println!("{}", client.get("alice/rust", None).await?.kvs()[0].value_str()?);
    let since = WatchOptions::new().with_start_revision(revision);
    let mut watch = client.watch("alice/rust", Some(since)).await?;
    while let Some(response) = watch.message().await? {
        if let Some(event) = response.events().first() {
            println!("{}", event.kv().unwrap().value_str()?);
            break;
        }
    }
    println!("{}", client.get("other", None).await.unwrap_err());
    Ok(())
}
