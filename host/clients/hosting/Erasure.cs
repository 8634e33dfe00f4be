using System.Text.Json;

namespace Sprag.Client;

/// <summary>Handles the run with which <c>sprag forget</c> erases sessions from the markers.</summary>
internal static class Erasure
{
    public const string Type = "sprag.forget";

    public static async Task RunAsync(Delivery delivery, SpragOptions options, JsonSerializerOptions json)
    {
        var listDatabases = options.Databases ?? throw new SpragFailedException("once-setup",
            "the worker has not stated its databases, so it cannot erase markers; list them in the option Databases of "
            + "AddSpragWorker, or give an empty list, `_ => []`, if the application does not use OnceAsync");
        var request = Wire.Parse(delivery.Body);
        var scope = request.GetProperty("scope").GetString()!;
        string[] sessions = [.. request.GetProperty("sessions").EnumerateArray().Select(it => it.GetString()!)];

        var markers = 0L;
        foreach (var connection in listDatabases(delivery.Services))
        {
            markers += await OnceTables.EraseAsync(
                connection, options.Dialect, sessions, scope, delivery.CancellationToken);
        }
        delivery.Add(Effect.Create(Effect.Reply, json, writer =>
        {
            writer.WriteString("type", "sprag.forgotten");
            writer.WriteStartObject("data");
            writer.WriteNumber("markers", markers);
            writer.WriteEndObject();
        }));
    }
}
