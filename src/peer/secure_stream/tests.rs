//! Tests of encrypted streams, intact and tampered with.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringrift_wire::Key;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::*;
use crate::peer::noise::{self, Initiator, Responder};

fn sessions() -> (TransportState, TransportState) {
    let key = Key::new([1; Key::LEN]);
    let (initiator, first) = Initiator::start(&key, b"", b"").unwrap();
    let (responder, _) = Responder::start(&key, b"", &first).unwrap();
    let (receiving, second) = responder.finish(b"").unwrap();
    (initiator.finish(&second).unwrap().0, receiving)
}

/// Returns the records of a session that sends `one` and `two` and closes, and the session that
/// reads them.
async fn record_session() -> (Vec<Vec<u8>>, TransportState) {
    let (sending, receiving) = sessions();
    let mut stream = SecureStream::new(Vec::new(), sending, Vec::new());
    let mut records = Vec::new();
    for payload in ["one", "two"] {
        stream.write_all(payload.as_bytes()).await.unwrap();
        records.push(core::mem::take(&mut stream.inner));
    }
    stream.shutdown().await.unwrap();
    records.push(stream.inner);
    (records, receiving)
}

/// Returns what a reader gets from these bytes, and whether the stream ended cleanly.
async fn read(session: TransportState, wire: &[u8]) -> (String, bool) {
    let mut stream = SecureStream::new(wire, session, Vec::new());
    let mut plaintext = Vec::new();
    let is_clean = stream.read_to_end(&mut plaintext).await.is_ok();
    assert_eq!(stream.read(&mut [0; 8]).await.ok(), is_clean.then_some(0), "the outcome is final");
    (String::from_utf8(plaintext).unwrap(), is_clean)
}

#[tokio::test]
async fn round_trips_with_any_buffer_size() {
    let data: Vec<u8> = (0..MAX_WRITE + MAX_PAYLOAD + 7).map(|index| (index % 251) as u8).collect();
    for (pipe_capacity, read_size) in
        [(7, 100_000), (1 << 20, 13), (70_000, MAX_PAYLOAD), (1 << 20, MAX_WRITE)]
    {
        let ((writer_end, reader_end), (sending, receiving)) = (duplex(pipe_capacity), sessions());
        let mut writer = SecureStream::new(writer_end, sending, Vec::new());
        let mut reader = SecureStream::new(reader_end, receiving, Vec::new());
        let write = async {
            assert_eq!(writer.write(b"").await.unwrap(), 0);
            writer.write_all(&data).await.unwrap();
            writer.shutdown().await.unwrap();
        };
        let read = async {
            let (mut received, mut buffer) = (Vec::new(), vec![0; read_size]);
            while let length @ 1.. = reader.read(&mut buffer).await.unwrap() {
                received.extend_from_slice(&buffer[..length]);
            }
            received
        };
        assert!(tokio::join!(write, read).1 == data);
        reader.write_all(b"!").await.ok();
        let (flushed, reply) = tokio::join!(reader.flush(), writer.read_u8());
        assert_eq!((flushed.ok(), reply.ok()), (Some(()), Some(b'!')), "half-close");
    }
}

/// Completes a handshake with fixed ephemeral keys, so that its records are reproducible.
fn fixed_sessions() -> (TransportState, TransportState) {
    let builder = |ephemeral_key| {
        let builder = noise::builder(&[1; Key::LEN], b"").unwrap();
        builder.fixed_ephemeral_key_for_testing_only(ephemeral_key)
    };
    let mut initiator = builder(&[2; 32]).build_initiator().unwrap();
    let mut responder = builder(&[3; 32]).build_responder().unwrap();

    let mut message = [0; 64];
    let length = initiator.write_message(b"", &mut message).unwrap();
    responder.read_message(&message[..length], &mut []).unwrap();
    let length = responder.write_message(b"", &mut message).unwrap();
    initiator.read_message(&message[..length], &mut []).unwrap();
    (initiator.into_transport_mode().unwrap(), responder.into_transport_mode().unwrap())
}

/// The digests are those of the records that the previous release sends in each direction.
#[tokio::test]
async fn records_and_rekeying_are_frozen() {
    let (initiator, responder) = fixed_sessions();
    let (initiator_as_reader, responder_as_reader) = fixed_sessions();
    let directions = [
        (initiator, responder_as_reader, "i4d34ZLJFIBSnzZI+/ZyAJIH8SDZQVz0r04gG9YjD7A="),
        (responder, initiator_as_reader, "ZSrJUEq/fXGkOu7apJk0TfEZQBMGXns9lwFKtMo2N9I="),
    ];
    let short_records = 1 << 16;
    let long_payload = "x".repeat(70_000);

    for (sending, receiving, digest) in directions {
        let mut stream = SecureStream::new(Vec::new(), sending, Vec::new());
        for _ in 0..short_records {
            stream.write_all(b"ab").await.unwrap();
        }
        stream.write_all(long_payload.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(STANDARD.encode(Sha256::digest(&stream.inner)), digest);

        let plaintext = "ab".repeat(short_records) + &long_payload;
        assert!(read(receiving, &stream.inner).await == (plaintext, true));
    }
}

#[tokio::test]
async fn rejects_every_modified_byte_and_every_truncation() {
    let (records, session) = record_session().await;
    assert_eq!(read(session, &records.concat()).await, ("onetwo".to_owned(), true));
    for index in 0..records.concat().len() {
        let intact_prefix = ["", "one", "onetwo"][index / records[0].len()].to_owned();
        let (records, session) = record_session().await;
        let mut wire = records.concat();
        wire[index] ^= 1;
        assert_eq!(read(session, &wire).await, (intact_prefix.clone(), false), "flipped {index}");
        let (records, session) = record_session().await;
        assert_eq!(
            read(session, &records.concat()[..index]).await,
            (intact_prefix, false),
            "cut {index}"
        );
    }
}

#[tokio::test]
async fn rejects_repeated_dropped_and_spliced_records() {
    let (foreign, _) = record_session().await;
    for order in [[0, 0, 2], [0, 2, 2], [0, 4, 2], [0, 5, 2], [0, 6, 1]] {
        let (records, session) = record_session().await;
        let records = [records, foreign.clone(), vec![vec![0, 0]]].concat();
        let wire = order.map(|index| records[index].clone()).concat();
        assert_eq!(read(session, &wire).await, ("one".to_owned(), false), "{order:?}");
    }
}
