//! The platform tags of Python wheels.

use std::env::consts;

/// Whether a wheel with this platform tag, such as `macosx_11_0_arm64`, is for this system and processor.
pub fn is_native_wheel_platform(tag: &str) -> bool {
    is_for(tag, consts::OS, consts::ARCH)
}

fn is_for(tag: &str, system: &str, processor: &str) -> bool {
    match system {
        "linux" => tag.starts_with("manylinux") && tag.contains(processor),
        "macos" => {
            let processor = if processor == "aarch64" { "arm64" } else { processor };
            tag.starts_with("macosx") && (tag.contains(processor) || tag.contains("universal2"))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_machine_takes_its_own_wheels() {
        let tags = [
            "manylinux_2_17_x86_64.manylinux2014_x86_64",
            "manylinux_2_17_aarch64.manylinux2014_aarch64",
            "musllinux_1_2_aarch64",
            "macosx_10_12_x86_64",
            "macosx_11_0_arm64",
            "macosx_10_15_universal2",
            "win_arm64",
        ];
        let taken = |system, processor| -> Vec<usize> {
            (0..tags.len()).filter(|index| is_for(tags[*index], system, processor)).collect()
        };
        assert_eq!(taken("linux", "x86_64"), [0]);
        assert_eq!(taken("linux", "aarch64"), [1]);
        assert_eq!(taken("macos", "x86_64"), [3, 5]);
        assert_eq!(taken("macos", "aarch64"), [4, 5]);
    }
}
