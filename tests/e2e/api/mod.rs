//! End-to-end tests of the whole KMS API. They use the official AWS SDK as an application would, and raw HTTP for
//! requests that the SDK cannot send. The expected error messages are those of AWS KMS, taken from its error reference
//! and from recorded responses.
//!
//! Most tests share one `keyrum dev` cluster, which has two Regions of three nodes each. Each test uses its own AWS
//! account, so that tests do not interfere with each other.

mod accounts;
mod background_load;
mod clock;
mod deployed;
mod file_mistakes;
mod key_stores;
mod localstack_tags;
mod operations;
mod propagation_delay;
mod protocol;
mod read_modes;
mod request_quotas;
mod seed;
mod stack_names;
mod stack_updates;
mod sts;
mod templates;
mod test_account;
mod unreadable_parts;
