using Microsoft.Extensions.Configuration;

namespace Sprag.Client;

/// <summary>Takes the host's address and a token from the options or the configuration. No error quotes them.</summary>
internal static class HostSettings
{
    public const string TokenKey = "SPRAG_TOKEN";
    private const string UrlKey = "SPRAG_URL", DefaultUrl = "http://127.0.0.1:8080";

    public static Uri ReadUrl(Uri? option, IConfiguration? configuration)
    {
        var url = option;
        if (url is null) Uri.TryCreate(configuration?[UrlKey] ?? DefaultUrl, UriKind.Absolute, out url);
        return url is { IsAbsoluteUri: true, Scheme: "http" or "https", UserInfo: "", Query: "", Fragment: "" }
            ? url
            : throw new InvalidOperationException(
                $"the address of the Sprag host is invalid; set {UrlKey} or the option Url to an http or "
                + "https address without credentials, query or fragment");
    }

    /// <summary>Returns the token without surrounding white space, or null if there is none.</summary>
    public static string? ReadToken(string? text)
    {
        if (string.IsNullOrWhiteSpace(text)) return null;
        // The HTTP library's own error would quote the token.
        return text.Trim().All(c => c is >= '!' and <= '~')
            ? text.Trim()
            : throw new InvalidOperationException(
                "the Sprag token is malformed; use the output of `sprag token create`, which is one word");
    }
}
