//! Linux's limits for the arguments and environment variables of a program, see execve(2).

/// Maximum size in bytes of an argument or variable, including the NUL byte at its end.
const TEXT_BYTES_MAX: usize = 128 << 10;
/// Bounds for the total size of all arguments and variables, in bytes. Within them, the maximum is a quarter of the
/// stack's soft limit.
const ALL_BYTES_MIN: u64 = 128 << 10;
const ALL_BYTES_MAX: u64 = 6 << 20;
/// Size of the pointer to each argument and variable.
const POINTER_BYTES: u64 = 8;

/// Returns the reason if Linux would refuse to start a program with these arguments and variables. `stack` is the
/// stack's soft limit in bytes.
#[must_use]
pub fn problem<'a>(
    arguments: impl IntoIterator<Item = &'a String>,
    variables: impl IntoIterator<Item = &'a String>,
    stack: u64,
) -> Option<String> {
    let (mut sum, sum_max) = (0, (stack / 4).clamp(ALL_BYTES_MIN, ALL_BYTES_MAX));
    // Do not show the values, because they may contain secrets.
    let arguments = (1..).zip(arguments).map(|(number, text)| (text, Some(number)));
    for (text, number) in arguments.chain(variables.into_iter().map(|text| (text, None::<usize>))) {
        let bytes = text.len() + 1;
        if bytes > TEXT_BYTES_MAX {
            let what = match number {
                Some(number) => format!("argument {number}"),
                None => format!("variable {}", text.split('=').next().unwrap_or_default()),
            };
            return Some(format!("{what} has {} bytes, but the maximum is {}", text.len(), TEXT_BYTES_MAX - 1));
        }
        sum += bytes as u64 + POINTER_BYTES;
    }
    let is_too_much = sum > sum_max;
    is_too_much.then(|| format!("the arguments and variables have {sum} bytes in total, but the maximum is {sum_max}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_limits_match_the_kernels() {
        let said = |argument: usize, value: usize, count: usize| {
            let arguments = ["sh".to_owned(), "x".repeat(argument)];
            let variables = vec![format!("BIG={}", "x".repeat(value)); count];
            problem(&arguments, &variables, 8 << 20).unwrap_or_default()
        };
        assert_eq!(said(131_071, 131_067, 14), "");
        assert_eq!(said(131_072, 0, 0), "argument 2 has 131072 bytes, but the maximum is 131071");
        assert_eq!(said(0, 131_068, 1), "variable BIG has 131072 bytes, but the maximum is 131071");
        assert!(said(0, 131_067, 16).ends_with("bytes in total, but the maximum is 2097152"));
        let small = vec!["x".repeat(1_000); 200];
        assert!(problem(&small, [], 0).is_some_and(|text| text.ends_with("the maximum is 131072")));
        assert_eq!(problem(&small, [], u64::MAX), None);
    }
}
