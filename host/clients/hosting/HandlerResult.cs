using System.Data.Common;
using System.Text.Json;
using System.Transactions;

namespace Sprag.Client;

/// <summary>What the host is told about a message.</summary>
public sealed class HandlerResult
{
    private HandlerResult(string result) => Result = result;

    /// <summary>One of done, handoff, discard, failed, transient and dead-letter.</summary>
    public string Result { get; }

    /// <summary>The kind of a failure.</summary>
    public string? Kind { get; private init; }

    /// <summary>The reason of a discard or a dead letter.</summary>
    public string? Reason { get; private init; }

    public TimeSpan? RetryAfter { get; private init; }

    /// <summary>The exception that decided the result.</summary>
    public Exception? Exception { get; private init; }

    public Effect? Reply => Effects.FirstOrDefault(effect => effect.Kind == Effect.Reply);

    public IReadOnlyList<Effect> Published => [.. Effects.Where(effect => effect.Kind == Effect.Publish)];

    public IReadOnlyList<Effect> Timers => [.. Effects.Where(effect => effect.Kind == Effect.Timers)];

    public Effect? Handoff => Effects.FirstOrDefault(effect => effect.Kind == Effect.Handoff);

    /// <summary>Why the result is not the job's own answer: timeout, after-commit or refused.</summary>
    internal string? Cause { get; private set; }

    /// <summary>OnceAsync has found the message's marker.</summary>
    internal bool IsRepeat { get; set; }

    internal int MessageCount => Effects.Count(effect => effect.Kind != Effect.Handoff);

    /// <summary>The explanation of a result that no exception has decided.</summary>
    private string? Text { get; init; }

    private IReadOnlyList<Effect> Effects { get; init; } = [];

    /// <summary>The result's JSON.</summary>
    public override string ToString() => ExactJson.StrictUtf8.GetString(Wire.WriteObject(WriteMembers).Span);

    internal static HandlerResult From(IReadOnlyList<Effect> effects) =>
        new(effects.Any(effect => effect.Kind == Effect.Handoff) ? "handoff" : "done") { Effects = effects };

    /// <summary>Has the message run again shortly, without using a delivery.</summary>
    internal static HandlerResult Wait(string text) => new("wait") { Text = text };

    internal static HandlerResult Refusal(string kind, string text) =>
        new("failed") { Kind = kind, Text = text, Cause = "refused" };

    /// <summary>The result of a worker's job that has thrown.</summary>
    internal static HandlerResult From(Exception error, Cancellation cancellation, OnceState once)
    {
        var own = From(error, isStopping: false);
        own.Cause = (error as SpragFailedException)?.Cause;
        // After a wait, the repeat could succeed, and nothing would report the messages that were refused after once.
        if (error is SpragDiscardException || own.Cause == "after-commit") return own;
        switch (cancellation)
        {
            case Cancellation.Deadline:
                return new("failed") { Exception = error, Kind = "timeout", Cause = "timeout" };
            case Cancellation.Stop:
                return Wait("the worker has cancelled the job because it is stopping");
            case Cancellation.Unwanted:
                return Wait("the host has cancelled the job");
        }
        if (once == OnceState.Locked && own.Result == "transient")
        {
            return Wait("another transaction has locked the message's marker or its session's fence");
        }
        if (once is OnceState.Committed or OnceState.Repeat) own.Cause = "after-commit";
        return own;
    }

    internal static HandlerResult From(Exception error, bool isStopping) => error switch
    {
        SpragDiscardException => new("discard") { Exception = error, Reason = error.Message },
        SpragDeadLetterException it => new("dead-letter") { Exception = error, Reason = it.Reason },
        SpragFailedException it => new("failed") { Exception = error, Kind = it.Kind, RetryAfter = it.RetryAfter },
        SpragTransientException it => new("transient") { Exception = error, RetryAfter = it.RetryAfter },
        _ when IsTransient(error, isStopping) => new("transient") { Exception = error },
        _ => new("failed") { Exception = error, Kind = "exception" },
    };

    /// <summary>Searches the causes too, because EF Core and TransactionScope wrap the driver's exception.</summary>
    internal static bool IsTransient(Exception? error, bool isStopping = false) => error switch
    {
        null => false,
        SpragTransientException or TransactionInDoubtException => true,
        OperationCanceledException when isStopping => true,
        DbException database when Providers.IsTransient(database) => true,
        InvalidOperationException invalid when Providers.IsExhaustedPool(invalid) => true,
        AggregateException all => all.InnerExceptions.Any(inner => IsTransient(inner, isStopping)),
        _ => IsTransient(error.InnerException, isStopping),
    };

    internal void WriteMembers(Utf8JsonWriter writer)
    {
        writer.WriteString("result", Result);
        Effect.WriteMessages(writer, Effects);
        if (Handoff is not null)
        {
            foreach (var member in Handoff.Members.EnumerateObject()) member.WriteTo(writer);
        }
        // WriteString replaces an unpaired surrogate, which must not prevent an error's report.
        if (Kind is not null) writer.WriteString("kind", Kind);
        if (Reason is not null) writer.WriteString("reason", Reason);
        if (Text is not null) writer.WriteString("text", Text);
        if (Exception is null or SpragDiscardException) return;
        writer.WriteString("text", Exception.Message);
        writer.WriteString("stack", Exception.ToString());
        // A delay that was computed from a deadline can have passed.
        writer.WriteMilliseconds("retry_after_ms", RetryAfter < TimeSpan.Zero ? TimeSpan.Zero : RetryAfter);
    }
}
