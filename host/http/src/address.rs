//! Decides whether an IP address is public.
//!
//! No block of IANA's special-purpose registries (RFC 6890) is public. That includes the few that are globally
//! reachable: they are anycast or tunnel addresses, whose nearest server can be inside the local network. The standard
//! library's `is_global` is unstable, and accepts those.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

const SPECIAL_IPV4: [Ipv4Net; 19] = [
    ipv4([0, 0, 0, 0], 8),        // This network
    ipv4([10, 0, 0, 0], 8),       // Private
    ipv4([100, 64, 0, 0], 10),    // Carrier-grade NAT, and Alibaba's metadata service
    ipv4([127, 0, 0, 0], 8),      // Loopback
    ipv4([168, 63, 129, 16], 32), // Azure's WireServer, which is in no registry
    ipv4([169, 254, 0, 0], 16),   // Link-local, and most metadata services
    ipv4([172, 16, 0, 0], 12),    // Private
    ipv4([192, 0, 0, 0], 24),     // IETF protocol assignments
    ipv4([192, 0, 2, 0], 24),     // Documentation
    ipv4([192, 31, 196, 0], 24),  // AS112
    ipv4([192, 52, 193, 0], 24),  // Multicast tunnels
    ipv4([192, 88, 99, 0], 24),   // 6to4 relays
    ipv4([192, 168, 0, 0], 16),   // Private
    ipv4([192, 175, 48, 0], 24),  // AS112
    ipv4([198, 18, 0, 0], 15),    // Benchmarking
    ipv4([198, 51, 100, 0], 24),  // Documentation
    ipv4([203, 0, 113, 0], 24),   // Documentation
    ipv4([224, 0, 0, 0], 4),      // Multicast
    ipv4([240, 0, 0, 0], 4),      // Reserved, and broadcast
];

/// Loopback, link-local, unique local, multicast and reserved addresses are all outside this block.
const GLOBAL_UNICAST: Ipv6Net = ipv6([0x2000, 0, 0], 3);
/// The special-purpose blocks inside [`GLOBAL_UNICAST`].
const SPECIAL_IPV6: [Ipv6Net; 5] = [
    ipv6([0x2001, 0, 0], 23),         // IETF protocol assignments, including Teredo
    ipv6([0x2001, 0xdb8, 0], 32),     // Documentation
    ipv6([0x2002, 0, 0], 16),         // 6to4
    ipv6([0x2620, 0x4f, 0x8000], 48), // AS112
    ipv6([0x3fff, 0, 0], 20),         // Documentation
];
/// An IPv6-only network reaches IPv4 servers through this prefix (RFC 6052).
const NAT64: Ipv6Net = ipv6([0x64, 0xff9b, 0], 96);

const fn ipv4(octets: [u8; 4], prefix_length: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::from_bits(u32::from_be_bytes(octets)), prefix_length)
}

const fn ipv6(prefix: [u16; 3], prefix_length: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(prefix[0], prefix[1], prefix[2], 0, 0, 0, 0, 0), prefix_length)
}

/// An IPv4-mapped or NAT64 address is public if the IPv4 address in it is.
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => !SPECIAL_IPV4.iter().any(|block| block.contains(&address)),
        IpAddr::V6(address) if NAT64.contains(&address) => {
            let [.., a, b, c, d] = address.octets();
            is_public([a, b, c, d].into())
        }
        IpAddr::V6(address) => {
            GLOBAL_UNICAST.contains(&address) && !SPECIAL_IPV6.iter().any(|block| block.contains(&address))
        }
    }
}
