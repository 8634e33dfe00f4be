//! What both implementations must do.

#![expect(unsafe_code, reason = "the tests map memory as the runtime does")]

use std::{fs, os::unix::fs::FileExt as _, ptr};

use rustix::mm::{self, MapFlags, ProtFlags};

use crate::{Platform, current, portable::Portable};

fn platforms() -> [&'static dyn Platform; 2] {
    [current(), &Portable]
}

#[test]
fn discarded_writes_give_way_to_the_file() {
    const SIZE: usize = 3 << 16;
    for platform in platforms() {
        let mut original = vec![0; SIZE];
        original[..100].fill(7);
        let file = platform.anonymous_file().unwrap();
        file.set_len(SIZE as u64).unwrap();
        file.write_all_at(&original[..100], 0).unwrap();
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the mapping has `SIZE` bytes, and no slice of it outlives its statement.
        unsafe {
            let address = mm::mmap(ptr::null_mut(), SIZE, access, MapFlags::PRIVATE, &file, 0).unwrap();
            for _ in 0..2 {
                address.cast::<u8>().write_bytes(9, SIZE);
                platform.discard_writes(address, SIZE, &file).unwrap();
                assert!(std::slice::from_raw_parts(address.cast::<u8>(), SIZE) == original);
            }
            mm::munmap(address, SIZE).unwrap();
        }
    }
}

#[test]
fn a_descriptor_path_ignores_a_replacement() {
    for platform in platforms() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("code");
        fs::write(&path, "checked").unwrap();
        let file = fs::File::open(&path).unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, "replaced").unwrap();
        assert_eq!(fs::read_to_string(platform.descriptor_path(&file)).unwrap(), "checked");
    }
}
