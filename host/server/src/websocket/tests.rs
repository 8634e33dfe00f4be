use futures_util::{SinkExt as _, StreamExt as _};
use sprag_intake::listener::READ_TIMEOUT;
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream, duplex},
    time::Instant,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        protocol::{
            Role,
            frame::{
                Frame,
                coding::{Data, OpCode},
            },
        },
    },
};

use super::{Close, Ended, Reader, Writer, close, split};

const MAX_MESSAGE: usize = 100_000;

async fn connect(pipe_size: usize) -> (WebSocketStream<DuplexStream>, Reader<DuplexStream>, Writer<DuplexStream>) {
    let (client, server) = duplex(pipe_size);
    let (reader, writer) = split(server, MAX_MESSAGE);
    (WebSocketStream::from_raw_socket(client, Role::Client, None).await, reader, writer)
}

fn fragment(data: Data, bytes: &[u8], is_final: bool) -> Message {
    Message::Frame(Frame::message(bytes.to_vec(), OpCode::Data(data), is_final))
}

async fn refusal(reader: &mut Reader<DuplexStream>) -> u16 {
    match reader.next(|| ()).await.err() {
        Some(Ended::Refused(close)) => close.code,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn messages_arrive_whole_however_their_bytes_are_split() {
    let texts = [0, 1, 125, 126, 8_192, 65_536, MAX_MESSAGE, 2].map(|length| "x".repeat(length));
    for pipe_size in [7, 1 << 20] {
        let (mut client, mut reader, _writer) = connect(pipe_size).await;
        let send = async {
            for text in &texts {
                client.feed(Message::text(text.as_str())).await.unwrap();
            }
            client.close(None).await.unwrap();
        };
        let receive = async {
            for text in &texts {
                let mut has_progressed = false;
                assert_eq!(reader.next(|| has_progressed = true).await.unwrap().text, text.as_bytes());
                assert_eq!(has_progressed, text.len() > 8_192);
            }
            assert!(matches!(reader.next(|| ()).await, Err(Ended::Closed(None))));
        };
        tokio::join!(send, receive);
    }
}

#[tokio::test]
async fn a_ping_between_fragments_is_answered() {
    let (mut client, mut reader, mut writer) = connect(1 << 20).await;
    let (start, end) = "Zoë".as_bytes().split_at(3);
    for message in [fragment(Data::Text, start, false), Message::Ping("p".into()), fragment(Data::Continue, end, true)]
    {
        client.send(message).await.unwrap();
    }
    assert_eq!(reader.next(|| ()).await.unwrap().text, "Zoë");
    let answer = writer.answer_pings_until(client.next()).await.unwrap();
    assert_eq!(answer.unwrap().unwrap(), Message::Pong("p".into()));
}

#[tokio::test]
async fn invalid_frames_are_refused_before_their_payload() {
    let cases: [(&[u8], u16); 5] = [
        (b"\x81\xff\x7f\xff\xff\xff\xff\xff\xff\xff\0\0\0\0", Close::TOO_BIG),
        // A long ping, a frame without a mask, invalid UTF-8, and a binary frame.
        (b"\x89\xfe\xff\xff\0\0\0\0", Close::POLICY_VIOLATION),
        (b"\x81\x01x", Close::POLICY_VIOLATION),
        (b"\x81\x81\0\0\0\0\xff", Close::POLICY_VIOLATION),
        (b"\x82\x81\0\0\0\0x", Close::POLICY_VIOLATION),
    ];
    for (bytes, code) in cases {
        let (mut client, mut reader, _writer) = connect(1 << 20).await;
        client.get_mut().write_all(bytes).await.unwrap();
        assert_eq!(refusal(&mut reader).await, code, "{bytes:?}");
    }
}

#[tokio::test]
async fn fragments_count_towards_the_limit() {
    let (mut client, mut reader, _writer) = connect(1 << 20).await;
    client.send(fragment(Data::Text, &vec![b'x'; MAX_MESSAGE], false)).await.unwrap();
    client.send(fragment(Data::Continue, b"x", false)).await.unwrap();
    assert_eq!(refusal(&mut reader).await, Close::TOO_BIG);
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_is_refused() {
    let (_client, mut reader, _writer) = connect(64).await;
    let started = Instant::now();
    assert_eq!(refusal(&mut reader).await, Close::POLICY_VIOLATION);
    assert_eq!(started.elapsed(), READ_TIMEOUT);
}

#[tokio::test]
async fn a_close_frame_follows_the_rest_of_a_cancelled_send() {
    let (mut client, reader, mut writer) = connect(64).await;
    let text = "x".repeat(1_000);
    tokio::select! {
        biased;
        _ = writer.send(text.clone().into()) => panic!("the pipe has room for the frame"),
        () = async {} => {}
    }
    let receive = async move {
        assert_eq!(client.next().await.unwrap().unwrap(), Message::text(text));
        let Message::Close(Some(frame)) = client.next().await.unwrap().unwrap() else { panic!("no close frame") };
        assert_eq!((u16::from(frame.code), frame.reason.as_str()), (1001, "é".repeat(61).as_str()));
    };
    let reason = Close::new(Close::GOING_AWAY, "é".repeat(100));
    tokio::join!(close(reader, writer, &reason), receive);
}
