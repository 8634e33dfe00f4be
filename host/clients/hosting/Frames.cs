using System.Text.Json;

namespace Sprag.Client;

/// <summary>A frame from the host.</summary>
internal abstract record HostFrame
{
    public const int Protocol = 1;

    /// <summary>Returns null for a kind of frame that this version does not know.</summary>
    public static HostFrame? Parse(ReadOnlyMemory<byte> json)
    {
        var members = Wire.SplitMembers(json);
        ReadOnlyMemory<byte> Raw(string name) =>
            members.TryGetValue(name, out var value) ? value : throw new JsonException($"{name} is missing");
        T Read<T>(string name) =>
            JsonSerializer.Deserialize<T>(Raw(name).Span) ?? throw new JsonException($"{name} is null");
        T? Optional<T>(string name) =>
            members.TryGetValue(name, out var value) ? JsonSerializer.Deserialize<T>(value.Span) : default;
        // In seconds, because a TimeSpan would overflow for a limit that stands for "never".
        double Seconds(string name) => Read<double>(name) / 1000;

        return Read<string>("frame") switch
        {
            "welcome" when Read<int>("protocol") is not Protocol and var version => throw new JsonException(
                $"it has version {version} of the protocol, and this library has {Protocol}; use matching releases"),
            "welcome" => new Welcome(
                Seconds("lease_ms"), Read<long>("max_result_bytes"), Read<long>("max_messages"),
                Optional<Dictionary<string, Destinations>>("destinations")),
            "run" => new Run(
                Read<string>("run"), Read<string[]>("types"), Seconds("time_ms"), Optional<long?>("keep_since_ms"),
                Raw("event")),
            "done" => new Done(Read<string>("run")),
            _ => null,
        };
    }
}

/// <summary><c>Destinations</c> are by endpoint, and are null if they have not changed.</summary>
internal sealed record Welcome(
    double LeaseSeconds, long MaxResultBytes, long MaxMessages, Dictionary<string, Destinations>? Destinations)
    : HostFrame;

/// <summary>A job. <c>Types</c> are the message's aliases in order of priority.</summary>
internal sealed record Run(string Id, string[] Types, double Seconds, long? KeepSince, ReadOnlyMemory<byte> Event)
    : HostFrame;

internal sealed record Done(string RunId) : HostFrame;

internal sealed record Hello(
    string Worker, long Connection, string Name, IEnumerable<string> Types, int Concurrency, IEnumerable<string> Jobs)
{
    public ReadOnlyMemory<byte> ToJson() => Wire.WriteObject(writer =>
    {
        writer.WriteString("frame", "hello");
        writer.WriteNumber("protocol", HostFrame.Protocol);
        writer.WriteString("worker", Worker);
        writer.WriteNumber("connection", Connection);
        writer.WriteString("name", Name);
        writer.WriteRaw("types", Wire.Serialize(Types));
        writer.WriteNumber("concurrency", Concurrency);
        writer.WriteRaw("jobs", Wire.Serialize(Jobs));
    });
}

internal sealed record ResultFrame(ReadOnlyMemory<byte> Json, int MessageCount, bool IsRepeat)
{
    public static ResultFrame Create(string runId, HandlerResult result)
    {
        var json = Wire.WriteObject(writer =>
        {
            writer.WriteString("frame", "result");
            writer.WriteString("run", runId);
            writer.WriteStartObject("result");
            result.WriteMembers(writer);
            writer.WriteEndObject();
            if (result.IsRepeat) writer.WriteBoolean("repeat", true);
            writer.WriteText("cause", result.Cause);
        });
        return new(json, result.MessageCount, result.IsRepeat);
    }

    /// <summary>Describes the host's limit that this result exceeds, if any.</summary>
    public string? FindExcess(Welcome limits)
    {
        if (MessageCount > limits.MaxMessages)
        {
            return $"the result has {MessageCount} messages, and the host accepts {limits.MaxMessages}; send fewer, or "
                + "raise the handler's limits.outgoing";
        }
        return Json.Length > limits.MaxResultBytes
            ? $"the result has {Json.Length} bytes, and the host accepts {limits.MaxResultBytes}; send less, or raise "
                + "the handler's limits.outgoing_bytes"
            : null;
    }
}
