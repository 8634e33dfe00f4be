using System.Reflection;
using System.Runtime.CompilerServices;
using Sprag.Client;

/// <summary>Runs the tests that the shared suite cannot reach: the public methods of the classes below.</summary>
internal static class SelfTest
{
    public static async Task<int> RunAsync()
    {
        // The fake providers block a thread for each statement.
        ThreadPool.SetMinThreads(64, 64);
        var failures = 0;
        Type[] classes =
        [
            typeof(ConnectionTests),
            typeof(HandlerTests),
            typeof(HostingTests),
            typeof(MarkerTests),
            typeof(OnceTests),
            typeof(TransactionTests),
        ];
        foreach (var test in classes.SelectMany(type => type.GetMethods(BindingFlags.Public | BindingFlags.Static)))
        {
            try
            {
                await test.CreateDelegate<Func<Task>>()().WaitAsync(TimeSpan.FromMinutes(2));
                Console.WriteLine($"ok   {test.Name}");
            }
            catch (Exception error)
            {
                Console.WriteLine($"FAIL {test.Name}: {error}");
                failures++;
            }
        }
        return failures == 0 ? 0 : 1;
    }

    public static void Equal<T>(T actual, T expected, [CallerArgumentExpression(nameof(actual))] string source = "")
    {
        if (!Equals(actual, expected)) throw new InvalidOperationException($"{source} is {actual}, not {expected}");
    }

    public static void Contains(string? text, string part)
    {
        if (text?.Contains(part) != true) throw new InvalidOperationException($"\"{part}\" is not in \"{text}\"");
    }

    /// <summary>Compares the result, followed by its kind or reason if it has one.</summary>
    public static void Ends(HandlerResult result, string expected, string text = "")
    {
        Equal($"{result.Result} {result.Kind}{result.Reason}".Trim(), expected, result.ToString());
        Contains(result.Exception?.Message ?? "", text);
    }

    public static string Refusal(Action action)
    {
        try
        {
            action();
        }
        catch (Exception error) when (error is ArgumentException or InvalidOperationException)
        {
            return error.ToString();
        }
        throw new InvalidOperationException("it was not refused");
    }

    public static Task<HandlerResult> Invoke(Func<Delivery, Task> handler, Message? message = null) =>
        new SpragHandlers().On("*", handler).InvokeAsync(message ?? new("Test"));
}
