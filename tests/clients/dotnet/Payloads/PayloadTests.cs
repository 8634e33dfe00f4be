using System.Net;
using System.Runtime.CompilerServices;
using System.Text.Json;
using Sprag.Client;

namespace Payloads;

/// <summary>Passes payloads through the client and an echo. JSON has single quotes here, to save escapes.</summary>
internal sealed partial class PayloadTests
{
    private static readonly HttpClient Http = new(new Echo());

    private readonly List<Outcome> outcomes = [];
    private JsonSerializerOptions options = ExactJson.WebDefaults();

    public static List<Outcome> Run()
    {
        var tests = new PayloadTests();
        Action[] groups =
        [
            tests.WriteSubclasses,
            tests.WriteCollections,
            tests.WriteWithOwnOptions,
            tests.ReadMissingMembers,
            tests.ReadNulls,
            tests.ReadMembersWithoutSetters,
            tests.ReadSubclasses,
            tests.ReadWithOwnOptions,
            tests.UseGeneratedContracts,
        ];
        foreach (var group in groups)
        {
            tests.options = ExactJson.WebDefaults();
            group();
        }
        return tests.outcomes;
    }

    private void Writes(object body, string json, [CallerArgumentExpression(nameof(body))] string name = "") =>
        Expect(name, json, () => Write(body));

    private void RefusesToWrite(object body, string error, [CallerArgumentExpression(nameof(body))] string name = "") =>
        ExpectError<ArgumentException>(name, error, () => Write(body));

    /// <summary>The value that was read is compared by its JSON, which is the payload's by default.</summary>
    private void Reads<T>(string json, string? result = null) =>
        Expect($"{typeof(T)} from {json}", result ?? json, () => Write(Read<T>(json)!));

    private void RefusesToRead<T>(string json, string error) =>
        ExpectError<SpragException>($"{typeof(T)} from {json}", error, () => $"{Read<T>(json)}");

    private void Expect(string name, string expected, Func<string> run)
    {
        var actual = Attempt(run, out _);
        outcomes.Add(new(name, expected, actual, actual == expected));
    }

    /// <summary>An asterisk in the expected error stands for any text.</summary>
    private void ExpectError<TError>(string name, string expected, Func<string> run)
    {
        var actual = Attempt(run, out var error);
        var passed = error?.GetType() == typeof(TError) && expected.Split('*').All(actual.Contains)
            && (error is not SpragException || error.InnerException is JsonException);
        outcomes.Add(new(name, expected, actual, passed));
    }

    private static string Attempt(Func<string> run, out Exception? error)
    {
        error = null;
        try
        {
            return run();
        }
        catch (Exception cause)
        {
            error = cause;
            return $"{cause.GetType().Name}: {cause.Message}".Replace('"', '\'');
        }
    }

    private string Write(object body) =>
        Connect().QueryAsync("echo", new("Echo", body)).GetAwaiter().GetResult()!.Text.Replace('"', '\'');

    private T? Read<T>(string json) =>
        Connect().QueryAsync<T>("echo", new("Echo", json.Replace('\'', '"'))).GetAwaiter().GetResult();

    private SpragClient Connect() => new(new("http://127.0.0.1"), "token", Http) { JsonOptions = options };

    internal sealed record Outcome(string Name, string Expected, string Actual, bool Passed);

    private sealed class Echo : HttpMessageHandler
    {
        protected override async Task<HttpResponseMessage> SendAsync(
            HttpRequestMessage request, CancellationToken cancellation) => new(HttpStatusCode.OK)
            {
                Content = new ByteArrayContent(await request.Content!.ReadAsByteArrayAsync(cancellation)),
                Headers = { { "sprag-message-id", "1" } },
                RequestMessage = request,
            };
    }
}
