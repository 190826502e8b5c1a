//! Random ids and names, which clients choose so that they can repeat a request.

use rswarm_types::RequestId;
use rswarm_types::id::to_base36;

/// Creates a random request id of 128 bits, written as 25 characters of base 36.
///
/// # Errors
/// When the operating system has no random bits.
pub fn new_request_id() -> Result<RequestId, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(RequestId(u128::from_be_bytes(bytes)))
}

/// Creates a name for a service without one.
///
/// # Errors
///
/// Like [`new_request_id`].
pub fn new_service_name() -> Result<String, getrandom::Error> {
    let digits = to_base36(new_request_id()?.0);
    // Use the last digits, because the first ones are not evenly distributed.
    Ok(format!("service-{}", digits.chars().rev().take(8).collect::<String>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_are_valid() {
        let name = new_service_name().unwrap();
        assert!(rswarm_types::validate::stack_name(&name).is_none(), "{name}");
    }
}
