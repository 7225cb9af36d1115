"""Logs in at an identity provider on loopback, and prints the URL to which it sends the browser back.

Usage: fill_forms.py URL USER PASSWORD
"""

import html
import re
import ssl
import sys
import urllib.parse
import urllib.request

PAGES_MAX = 5


class StopAtCallback(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, request, file, code, message, headers, url):
        if urllib.parse.urlsplit(url).path == "/sso/callback":
            print(url)
            sys.exit()
        return super().redirect_request(request, file, code, message, headers, url)


def main():
    url, user, password = sys.argv[1:]
    browser = urllib.request.build_opener(
        StopAtCallback(),
        urllib.request.ProxyHandler({}),
        urllib.request.HTTPCookieProcessor(),
        # The provider's certificate is self-signed.
        urllib.request.HTTPSHandler(context=ssl._create_unverified_context()),
    )
    answers = {"login": user, "user_name": user, "password": password, "granted": "true"}

    body = None
    for _ in range(PAGES_MAX):
        with browser.open(url, body) as response:
            url, page = response.url, response.read().decode()
        form = re.search(r'<form[^>]*method="post".*?</form>', page, re.DOTALL)
        if not form:
            break
        hidden = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', form[0])
        fields = {name: html.unescape(value) for name, value in hidden}
        url = urllib.parse.urljoin(url, html.unescape(re.search(r'action="([^"]*)"', form[0])[1]))
        body = urllib.parse.urlencode(fields | answers).encode()
    sys.exit(f"the provider did not send the browser back; its last page:\n{page}")


main()
