//! Runs each target on its corpus and on some mutations of it, without the fuzzer.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::{TARGETS, Target};

const MUTATIONS: usize = 150;

fn mutated(target: &Target, corpus: &[Vec<u8>], random: &mut StdRng) -> Vec<u8> {
    let words: Vec<&str> = target.words.split(' ').collect();
    let mut input = corpus[random.random_range(0..corpus.len())].clone();
    for _ in 0..random.random_range(1..4) {
        let start = random.random_range(0..=input.len());
        let end = input.len().min(start + random.random_range(0..8_usize));
        let new: Vec<u8> = match random.random_range(0..4) {
            0 => Vec::new(),
            1 => words[random.random_range(0..words.len())].into(),
            2 => input[start..end].repeat(2),
            _ => (start..end).map(|_| random.random::<u8>()).collect(),
        };
        input.splice(start..end, new);
    }
    input
}

fn pass(target: &'static Target) {
    let (corpus, runner) = (target.corpus().unwrap(), target.runner().unwrap());
    let check = |input: &[u8]| {
        runner(input).unwrap_or_else(|| {
            let file = tempfile::Builder::new().prefix(target.name).disable_cleanup(true).tempfile().unwrap();
            std::fs::write(file.path(), input).unwrap();
            panic!("repeat the input with: cargo xtask fuzz {} {}", target.name, file.path().display())
        })
    };
    let accepted = corpus.iter().filter(|input| check(input)).count();
    assert!(accepted > 0, "{} accepts none of its seeds, so the fuzzer would test only refusals", target.name);
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..MUTATIONS {
        check(&mutated(target, &corpus, &mut random));
    }
}

#[test]
fn parsers_pass_their_corpus_and_its_mutations() {
    TARGETS.iter().filter(|target| !target.is_jailed).for_each(pass);
}

#[test]
fn archives_pass_their_corpus_and_its_mutations() {
    TARGETS.iter().filter(|target| target.is_jailed).for_each(pass);
}

#[test]
fn a_panic_and_too_much_memory_are_failures() {
    static GREEDY: Target = Target {
        memory_bytes: 1_000,
        check: |input| std::hint::black_box(Vec::<u8>::with_capacity(100 * usize::from(input[0]))).is_empty(),
        ..Target::BASE
    };
    let runner = GREEDY.runner().unwrap();
    assert_eq!([runner(&[11]), runner(&[10]), runner(&[])], [None, Some(true), None]);
}

#[test]
fn each_folder_of_the_corpus_belongs_to_a_target() {
    for folder in Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").read_dir().unwrap() {
        let name = folder.unwrap().file_name();
        assert!(TARGETS.iter().any(|target| name == target.name), "{name:?}");
    }
}
