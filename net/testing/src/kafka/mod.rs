//! A blocking Kafka client that sends requests exactly as a test builds them.

pub mod batches;
pub mod member;
pub mod transaction;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    CreateTopicsRequest, FetchRequest, ProduceRequest, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::wait::HANG_TIMEOUT;

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub struct Raw(Box<dyn Stream>);

/// A string field of a request.
pub fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

fn open(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

impl Raw {
    pub fn connect(address: &str) -> Self {
        Self(Box::new(open(address)))
    }

    /// Loopback's buffers take megabytes. These are as small as those of a Java consumer on Ethernet.
    pub fn connect_with_small_buffers(address: &str) -> Self {
        Self::try_connect_with_small_buffers(address, HANG_TIMEOUT).unwrap()
    }

    pub fn try_connect_with_small_buffers(address: &str, timeout: Duration) -> io::Result<Self> {
        let address: SocketAddr = address.parse().unwrap();
        let domain = socket2::Domain::for_address(address);
        let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None)?;
        socket.set_recv_buffer_size(64 << 10)?;
        socket.set_tcp_mss(1460)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.connect_timeout(&address.into(), timeout)?;
        Ok(Self(Box::new(TcpStream::from(socket))))
    }

    /// For a broker that may be down or paused. `timeout` applies to each read and write.
    pub fn try_connect(address: &str, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address.parse().unwrap(), timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Self(Box::new(stream)))
    }

    /// Connects with the certificate of `user` in the folder `certs`.
    pub fn connect_as(address: &str, certs: &Path, user: &str) -> Self {
        let certificate = |name| CertificateDer::from_pem_file(certs.join(format!("{name}.crt")));
        let key = PrivateKeyDer::from_pem_file(certs.join(format!("{user}.key"))).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca").unwrap()).unwrap();
        #[allow(deprecated, reason = "the nodes use this provider too")]
        let provider = rustls::crypto::ring::default_provider();
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate(user).unwrap()], key)
            .unwrap();
        let host = address.parse::<SocketAddr>().unwrap().ip();
        let tls = ClientConnection::new(Arc::new(config), host.into());
        Self(Box::new(StreamOwned::new(tls.unwrap(), open(address))))
    }

    #[track_caller]
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request);
        self.receive::<R>(version).expect("a reply")
    }

    pub fn send<R: Request>(&mut self, version: i16, request: &R) {
        let mut body = Vec::new();
        request.encode(&mut body, version).unwrap();
        self.send_body::<R>(version, &body);
    }

    #[track_caller]
    pub fn create(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
        settings: &[(&str, &str)],
    ) -> CreatableTopicResult {
        let result =
            self.call(7, &create_topic(name, partitions, replicas, settings)).topics.remove(0);
        assert_eq!(result.error_code, 0, "{result:?}");
        result
    }

    #[track_caller]
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        record: Record,
    ) -> PartitionProduceResponse {
        self.send(9, &produce(topic, partition, record));
        self.produced()
    }

    /// The reply to a [`produce`] request of version 9.
    #[track_caller]
    pub fn produced(&mut self) -> PartitionProduceResponse {
        let mut response = self.receive::<ProduceRequest>(9).expect("a reply");
        response.responses[0].partition_responses.remove(0)
    }

    /// For versions that the protocol crate cannot encode.
    pub fn send_body<R: Request>(&mut self, version: i16, body: &[u8]) {
        let mut frame = Vec::new();
        RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_client_id(Some(text("test")))
            .encode(&mut frame, R::header_version(version))
            .unwrap();
        frame.extend(body);
        self.write(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat());
    }

    /// A closed connection shows at the next read.
    pub fn write(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes);
    }

    /// For tests that speak HTTP on the connection.
    pub fn read_text(&mut self, size: usize) -> String {
        let mut bytes = vec![0; size];
        self.0.read_exact(&mut bytes).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Reads the size with which a response starts.
    pub fn read_size(&mut self) -> usize {
        let mut size = [0; 4];
        self.0.read_exact(&mut size).unwrap();
        u32::from_be_bytes(size) as usize
    }

    pub fn read_bytes(&mut self, size: usize) -> Vec<u8> {
        let mut bytes = vec![0; size];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Completes a response of this size, whose first bytes after that size have been read.
    pub fn receive_rest<R: Request>(
        &mut self,
        version: i16,
        size: usize,
        start: &[u8],
    ) -> io::Result<R::Response> {
        let mut frame = start.to_vec();
        frame.resize(size, 0);
        self.0.read_exact(&mut frame[start.len()..])?;
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        Ok(R::Response::decode(&mut frame, version).unwrap())
    }

    /// Reads and discards a part of a response.
    pub fn skip(&mut self, size: usize) {
        self.0.read_exact(&mut vec![0; size]).unwrap();
    }

    /// Fails if the listener has closed the connection.
    #[track_caller]
    pub fn receive<R: Request>(&mut self, version: i16) -> io::Result<R::Response> {
        let mut body = self.receive_body::<R>(version)?;
        Ok(R::Response::decode(&mut body, version).unwrap())
    }

    pub fn receive_body<R: Request>(&mut self, version: i16) -> io::Result<Bytes> {
        let mut size = [0; 4];
        self.0.read_exact(&mut size)?;
        let mut frame = vec![0; u32::from_be_bytes(size) as usize];
        self.0.read_exact(&mut frame)?;
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        Ok(frame)
    }
}

pub fn create_topic(
    name: &str,
    partitions: i32,
    replicas: i16,
    settings: &[(&str, &str)],
) -> CreateTopicsRequest {
    let settings = settings.iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(text(name))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(settings.collect());
    CreateTopicsRequest::default().with_topics(vec![topic])
}

/// A record without a producer id.
pub fn record(value: impl Into<Bytes>) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: 1000,
        key: None,
        value: Some(value.into()),
        headers: <_>::default(),
    }
}

/// An uncompressed batch.
pub fn encode(records: &[Record]) -> Bytes {
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let mut batch = bytes::BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, records, &options).unwrap();
    batch.freeze()
}

/// A request with a batch of one record.
pub fn produce(topic: &str, partition: i32, record: Record) -> ProduceRequest {
    let partition =
        PartitionProduceData::default().with_index(partition).with_records(Some(encode(&[record])));
    let topic =
        TopicProduceData::default().with_name(text(topic)).with_partition_data(vec![partition]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

/// Reads partitions 0, 1, ... from these offsets, and waits until there is a record.
pub fn fetch(topic: &str, offsets: &[i64], partition_size_max: i32) -> FetchRequest {
    let partitions = (0..).zip(offsets).map(|(index, offset)| {
        FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(*offset)
            .with_partition_max_bytes(partition_size_max)
    });
    let topic = FetchTopic::default().with_topic(text(topic)).with_partitions(partitions.collect());
    FetchRequest::default().with_max_wait_ms(30_000).with_min_bytes(1).with_topics(vec![topic])
}

pub fn records(partition: &PartitionData) -> Vec<Record> {
    let batches =
        RecordBatchDecoder::decode_all(&mut partition.records.clone().unwrap_or_default());
    batches.unwrap().into_iter().flat_map(|it| it.records).collect()
}

/// The group and offset of each commit among these records of `__consumer_offsets`, and the offset at
/// which a consumer continues.
pub fn commits(partition: &PartitionData, from: i64) -> (Vec<(String, i64)>, i64) {
    let shown = records(partition).into_iter().filter(|it| !it.control);
    let commits = shown.filter_map(|it| {
        let (mut key, value) = (it.key?, it.value?);
        let (kind, size) = (key.get_i16(), key.get_u16().into());
        let group = String::from_utf8(key[..size].to_vec()).unwrap();
        (kind == 1).then(|| (group, (&value[2..]).get_i64()))
    });
    let (mut batches, mut next) = (partition.records.clone().unwrap_or_default(), from);
    while !batches.is_empty() {
        let batch = batches.split_to(12 + (&batches[8..]).get_u32() as usize);
        next = (&batch[..]).get_i64() + i64::from((&batch[23..]).get_i32()) + 1;
    }
    (commits.collect(), next)
}
