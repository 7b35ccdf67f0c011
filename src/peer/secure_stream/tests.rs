//! Tests of encrypted streams, intact and tampered with.

use ringrift_wire::Key;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::*;
use crate::peer::noise::{self, Initiator, Responder};

fn sessions() -> (Session, Session) {
    let key = Key::new([1; Key::LEN]);
    let (initiator, first) = Initiator::start(&key, b"", b"").unwrap();
    let (responder, _) = Responder::start(&key, b"", &first).unwrap();
    let (receiving, second) = responder.finish(b"").unwrap();
    (initiator.finish(&second).unwrap().0, receiving)
}

/// Returns the records of a session that sends `one` and `two` and closes, and the session that
/// reads them.
async fn record_session() -> (Vec<Vec<u8>>, Session) {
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
async fn read(session: Session, wire: &[u8]) -> (String, bool) {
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

/// Completes a handshake. Returns our session for one end, and snow's own for the other, which is
/// what 0.3.0 uses.
fn session_with_snow(is_initiator: bool) -> (Session, snow::TransportState) {
    let builder = || noise::builder(&[1; Key::LEN], b"").unwrap();
    let mut initiator = builder().build_initiator().unwrap();
    let mut responder = builder().build_responder().unwrap();
    let mut message = [0; 64];
    let length = initiator.write_message(b"", &mut message).unwrap();
    responder.read_message(&message[..length], &mut []).unwrap();
    let length = responder.write_message(b"", &mut message).unwrap();
    initiator.read_message(&message[..length], &mut []).unwrap();
    let (mut ours, theirs) =
        if is_initiator { (initiator, responder) } else { (responder, initiator) };
    (Session::split(&mut ours), theirs.into_transport_mode().unwrap())
}

#[tokio::test]
async fn records_and_rekeying_match_snow() {
    let long = "x".repeat(MAX_PAYLOAD);
    let mut payloads = vec!["ab"; REKEY_INTERVAL as usize];
    payloads.extend([long.as_str(), "end", ""]);
    let mut scratch = vec![0; MAX_PAYLOAD + TAG_LEN];
    for is_initiator in [true, false] {
        let (session, mut snow) = session_with_snow(is_initiator);
        let mut stream = SecureStream::new(Vec::new(), session, Vec::new());
        for _ in 0..REKEY_INTERVAL {
            stream.write_all(b"ab").await.unwrap();
        }
        stream.write_all(format!("{long}end").as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();

        let (mut from_us, mut from_snow) = (stream.inner.as_slice(), Vec::new());
        for (number, payload) in (1..).zip(&payloads) {
            let (prefix, rest) = from_us.split_first_chunk().unwrap();
            let (message, rest) = rest.split_at(u16::from_be_bytes(*prefix).into());
            let length = snow.read_message(message, &mut scratch).unwrap();
            assert!(&scratch[..length] == payload.as_bytes(), "record {number}");
            from_us = rest;
            let length = snow.write_message(payload.as_bytes(), &mut scratch).unwrap();
            from_snow.extend(u16::try_from(length).unwrap().to_be_bytes());
            from_snow.extend(&scratch[..length]);
            if number == REKEY_INTERVAL {
                snow.rekey_incoming();
                snow.rekey_outgoing();
            }
        }
        assert!(from_us.is_empty());
        let session = Session { sending: stream.sending.key, receiving: stream.receiving.key };
        assert!(read(session, &from_snow).await == (payloads.concat(), true));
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
