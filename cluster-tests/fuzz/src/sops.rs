//! The files of SOPS, and the variables in them.

use rswarm_types::access::allowance::StackKey;

use crate::target::Target;

pub const TARGET: Target = Target {
    name: "sops",
    words: "ENC[AES256_GCM,data: ,iv: ,tag: ,type:str] sops_mac= sops_mac_only_encrypted=true sops_pgp__list_0__map_fp= \\n",
    seeds: || FILES.iter().map(|file| file.as_bytes().to_vec()).collect(),
    check,
    ..Target::BASE
};

const IDENTITY: &str = include_str!("../../../manager/sops/examples/key.txt");
const FILES: [&str; 3] = [
    include_str!("../../../manager/sops/examples/dotenv.sops.env"),
    include_str!("../../../manager/sops/examples/partly.sops.env"),
    include_str!("../../../manager/sops/examples/binary.sops"),
];

fn check(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    let recipient = FILES[0].lines().find_map(|line| line.strip_prefix("sops_age__list_1__map_recipient="));
    let key = StackKey {
        recipient: recipient.unwrap_or_default().into(),
        identity: IDENTITY.trim().into(),
        ..StackKey::default()
    };
    let _ = [true, false].map(|is_raw| rswarm_stack::secret_variables(text, is_raw));
    let Ok(plain) = rswarm_sops::decrypt(text, &[&key]) else { return false };
    // Without the data key, nobody can remove or change a value that every file has encrypted.
    let has = |value: &[u8]| plain.windows(value.len()).any(|own| own == value);
    assert!(has(b"a$b=c") || has(b"pass\xffword"), "a changed file has passed");
    true
}
