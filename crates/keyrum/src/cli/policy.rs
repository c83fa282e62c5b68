//! Questions about policies.

use clap::{Args, Subcommand};
use keyrum_types::Region;
use serde_json::{Map, Value};

use super::Place;

#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Tell whether somebody may do something, and which statements or grants decide that
    ///
    /// The operation itself is asked, against the policies, identities and grants that a running cluster has, and stops
    /// before it does anything. What the question leaves open is as in the smallest request that the operation takes.
    Explain(Explain),
}

#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Who asks: 111122223333, 111122223333:user/ada, 111122223333:role/ops, or an ARN
    pub(crate) principal: String,
    /// What for, such as Encrypt
    pub(crate) operation: String,
    /// Which key: an id, an ARN or an alias
    pub(crate) key: Option<String>,
    /// In which Region [default: the key's, AWS_REGION, or the only one]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    /// A pair of the encryption context; may be there more than once
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub(crate) encryption_context: Vec<(String, String)>,
    /// A value of a condition key, such as aws:SourceIp=192.0.2.1; several values of one key: once for each
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub(crate) condition: Vec<(String, String)>,
    /// Members of the request as JSON, such as '{"GrantTokens": ["..."]}'
    #[arg(long, value_name = "JSON", value_parser = object)]
    pub(crate) request: Option<Map<String, Value>>,
    #[command(flatten)]
    pub(crate) cluster: Place,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("it must be KEY=VALUE")?;
    match key {
        "" => Err("the key is missing before the =".to_owned()),
        key => Ok((key.to_owned(), value.to_owned())),
    }
}

fn object(text: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(members)) => Ok(members),
        Ok(_) => Err("it must be an object, such as {\"KeySpec\": \"AES_256\"}".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
