"""A headless Chromium, which chromedriver controls."""

import base64
import json
import os
import pathlib
import socket
import urllib.request

from support.harness import wait_for

# An absolute path. That folder gets a screenshot of each page that a test names.
PICTURES = os.environ.get("PICTURES")
# The lowest contrast of any text against its background, as WCAG 2 defines it.
CONTRAST = """
const light = (colour) => colour.match(/[\\d.]+/g).slice(0, 3).map((part) => part / 255)
  .map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4))
  .reduce((sum, part, place) => sum + part * [0.2126, 0.7152, 0.0722][place], 0.05);
const behind = (one) => {
  const colour = getComputedStyle(one).backgroundColor;
  return colour === "rgba(0, 0, 0, 0)" ? behind(one.parentElement) : colour;
};
return Math.min(...[...document.querySelectorAll("body *")].filter((one) => one.innerText && one.checkVisibility())
  .map((one) => light(getComputedStyle(one).color) / light(behind(one))).map((ratio) => Math.max(ratio, 1 / ratio)));
"""
# Words that a line ends in, although a line has room for them.
BROKEN_WORDS = """
const [texts, broken] = [document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), []];
while (texts.nextNode()) for (const word of texts.currentNode.data.matchAll(/[\\w.]{2,20}/g)) {
  const range = new Range();
  range.setStart(texts.currentNode, word.index);
  range.setEnd(texts.currentNode, word.index + word[0].length);
  if (new Set([...range.getClientRects()].map((box) => box.top)).size > 1) broken.push(word[0]);
}
return broken;
"""


class Browser:
    """The few commands of WebDriver that the tests need."""

    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}/session"
        flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-dev-shm-usage"]
        wanted = {"goog:chromeOptions": {"args": flags}, "goog:loggingPrefs": {"browser": "ALL"}}
        wait_for("chromedriver listens", lambda: (socket.socket().connect_ex(("127.0.0.1", port)) == 0, None))
        self.url += "/" + self.post("", capabilities={"alwaysMatch": wanted})["sessionId"]

    def post(self, path, **body):
        with urllib.request.urlopen(self.url + path, json.dumps(body).encode(), timeout=90) as answer:
            return json.load(answer)["value"]

    def close(self):
        urllib.request.urlopen(urllib.request.Request(self.url, method="DELETE"), timeout=30).close()

    def run(self, script, *arguments):
        return self.post("/execute/sync", script=script, args=arguments)

    def devtools(self, command, **parameters):
        return self.post("/goog/cdp/execute", cmd=command, params=parameters)

    def text(self, selector):
        return self.run("return document.querySelector(arguments[0])?.innerText ?? ''", selector)

    def shows(self, selector, words):
        wait_for(f"{selector} shows {words!r}", lambda: (words in (text := self.text(selector)), text), within_s=60)

    def press(self, keys, on=None):
        if on:
            self.run("document.querySelector(arguments[0]).focus()", on)
        strokes = [{"type": way, "value": key} for key in keys for way in ("keyDown", "keyUp")]
        self.post("/actions", actions=[{"type": "key", "id": "keyboard", "actions": strokes}])

    def errors(self):
        return [line for line in self.post("/se/log", type="browser") if line["level"] in ("SEVERE", "WARNING")]

    def looks(self, scheme, width, name):
        self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.devtools("Emulation.setDeviceMetricsOverride", width=width, height=1250, deviceScaleFactor=1, mobile=False)
        contrast = self.run(CONTRAST)
        print(f"{scheme}, {width} px: the lowest contrast is {contrast:.1f}")
        assert contrast >= 4.5
        assert self.run("const page = document.documentElement; return page.scrollWidth <= page.clientWidth")
        assert not (broken := self.run(BROKEN_WORDS)), broken
        if name and PICTURES:
            picture = base64.b64decode(self.devtools("Page.captureScreenshot")["data"])
            pathlib.Path(PICTURES, f"{name}.png").write_bytes(picture)
