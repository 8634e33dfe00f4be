//! Keeps a defect of `fe2o3-amqp` 0.18 from stopping virtual time.
//!
//! The library's session task spins from sending an `end` frame until the peer's `end` arrives. Virtual time moves
//! only when all tasks wait, so on a network with latency that reply would never come. This proxy replies at once, and
//! drops the broker's frames for that session up to the real reply. The broker still gets the `end` late or never.

use std::{collections::HashMap, io};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split},
    sync::Mutex,
};

/// Performative codes (AMQP 1.0, section 2.7). Those from `begin` to `end` belong to a session.
const BEGIN: u8 = 0x11;
const END: u8 = 0x17;

/// Returns the stream for the client. The gateway answers a session on the client's channel number.
pub(crate) fn confirm_at_once(to_broker: DuplexStream) -> DuplexStream {
    let (client, proxy) = duplex(64 << 10);
    tokio::spawn(async move {
        let ((mut from_client, to_client), (mut from_broker, mut to_broker)) = (split(proxy), split(to_broker));
        // Per channel, the client's `end` frames minus the broker's.
        let shared = Mutex::new((to_client, HashMap::<[u8; 2], i32>::new()));
        let outgoing = async {
            while let Ok(frame) = read_frame(&mut from_client).await {
                to_broker.write_all(&frame).await?;
                if let Some((channel, END)) = performative(&frame) {
                    let (to_client, unanswered) = &mut *shared.lock().await;
                    if *unanswered.entry(channel).and_modify(|count| *count += 1).or_insert(1) > 0 {
                        to_client.write_all(&[0, 0, 0, 12, 2, 0, channel[0], channel[1], 0, 0x53, END, 0x45]).await?;
                    }
                }
            }
            io::Result::Ok(())
        };
        let incoming = async {
            while let Ok(frame) = read_frame(&mut from_broker).await {
                let (to_client, unanswered) = &mut *shared.lock().await;
                if let Some((channel, code @ BEGIN..=END)) = performative(&frame) {
                    let count = unanswered.entry(channel).or_default();
                    let has_ended = *count > 0;
                    *count -= i32::from(code == END);
                    if has_ended {
                        continue;
                    }
                }
                to_client.write_all(&frame).await?;
            }
            io::Result::Ok(())
        };
        // Either way the other side sees the connection close.
        tokio::select! {
            result = outgoing => result,
            result = incoming => result,
        }
    });
    client
}

/// Reads a frame or a protocol header.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let size = stream.read_u32().await?.to_be_bytes();
    let mut frame = size.to_vec();
    frame.resize(if &size == b"AMQP" { 8 } else { u32::from_be_bytes(size) as usize }, 0);
    stream.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}

/// The channel and the performative's code.
fn performative(frame: &[u8]) -> Option<([u8; 2], u8)> {
    match *frame {
        [_, _, _, _, 2, 0, high, low, 0, 0x53, code, ..] => Some(([high, low], code)),
        _ => None,
    }
}
