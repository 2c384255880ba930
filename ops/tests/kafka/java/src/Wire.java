import java.io.*;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.List;
import org.apache.kafka.common.*;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;

/** Sends single requests with the Java client's codec, to see error codes that the client handles by itself. */
record Wire(String broker) {
    <T> T send(ApiMessage request, int version, Class<T> response) throws IOException {
        var header = new RequestHeader(ApiKeys.forId(request.apiKey()), (short) version, "wire", 1);
        ByteBuffer bytes = RequestUtils.serialize(header.data(), header.headerVersion(), request, (short) version);
        String[] address = broker.split(":");
        try (var socket = new Socket(address[0], Integer.parseInt(address[1]))) {
            socket.setSoTimeout(Suite.PATIENCE_MS);
            var frame = ByteBuffer.allocate(4 + bytes.remaining()).putInt(bytes.remaining()).put(bytes);
            socket.getOutputStream().write(frame.array());
            var in = new DataInputStream(socket.getInputStream());
            return response.cast(
                    AbstractResponse.parseResponse(ByteBuffer.wrap(in.readNBytes(in.readInt())), header).data());
        }
    }

    /** Version 12 is the last that names topics; later ones send their ids. */
    FetchResponseData fetch(FetchRequestData request) throws IOException {
        return send(request, request.topics().get(0).topic().isEmpty() ? 13 : 12, FetchResponseData.class);
    }

    static FetchRequestData fetchRequest(TopicPartition from, long offset) {
        var partition = new FetchRequestData.FetchPartition()
                .setPartition(from.partition()).setFetchOffset(offset).setPartitionMaxBytes(1 << 20);
        var topic = new FetchRequestData.FetchTopic().setTopic(from.topic()).setPartitions(List.of(partition));
        return new FetchRequestData().setTopics(List.of(topic));
    }

    static String error(short code) {
        return Errors.forCode(code).name();
    }
}
