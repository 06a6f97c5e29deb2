import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Page } from 'playwright-core'
import t, { type Test } from 'tap'
import { browserOfFile } from '../dashboard/fixtures/browser.js'
import { freePorts, Script, scriptFile, entryPointUrl } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

const chat = readFileSync(join(import.meta.dirname, 'fixtures/chat.js'), 'utf8')
/**
 * The edits that turn the chat program's processes into a cluster. Each key is an original line, and its value is the
 * replacement.
 */
const moved: Readonly<Record<string, string>> = {
  "import { Server } from 'socket.io'": `import { Server } from 'socket.io'
import { Telepathine } from 'telepathine'
import { createAdapter } from 'telepathine/socket.io'`,
  'const io = new Server(server)': `const peer = new Telepathine(port, process.argv.slice(3), { server }).start()
const io = new Server(server, { adapter: createAdapter(peer) })`,
  'server.listen(port)': '',
}

const browser = await browserOfFile()

/** Starts two chat processes and opens a browser page for each. */
async function openChats(t: Test, code: string): Promise<[Page, Page]> {
  // Resolve the imports here, because the script's directory has no node_modules.
  const local = code.replaceAll(/(?<= from ')(?!node:)[^']+/g, (name) => {
    return name.startsWith('telepathine') ? entryPointUrl(name as 'telepathine') : import.meta.resolve(name)
  })
  const file = await scriptFile(t, local)
  const first = await freePorts(2)
  const ports = [first, first + 1]
  const pages = ports.map(async (port) => {
    const script = new Script(t, file, [`${port}`, `127.0.0.1:${first}`])
    const page = await browser.newPage()
    t.teardown(() => page.close())
    const url = `http://127.0.0.1:${port}/`
    // Poll with `fetch` rather than with the browser, because after a refused connection the browser's failed
    // navigation would interrupt the next one.
    await until(() => {
      if (script.child.exitCode !== null) throw new Error(script.stderr)
      return fetch(url, { method: 'HEAD' }).then(
        ({ ok }) => ok,
        () => false,
      )
    })
    await page.goto(url)
    await page.waitForFunction("document.title === 'connected'")
    return page
  })
  return (await Promise.all(pages)) as [Page, Page]
}

async function write(page: Page, text: string): Promise<void> {
  await page.fill('input', text)
  await page.press('input', 'Enter')
}

t.test('without the Socket.IO adapter, two chat processes do not share messages', async (t) => {
  const [one, other] = await openChats(t, chat)
  await write(one, 'hello')
  await one.waitForSelector('li')
  await write(other, 'is anyone here?')
  await other.waitForSelector('li')
  t.strictSame(await one.locator('li').allTextContents(), ['hello'])
  t.strictSame(await other.locator('li').allTextContents(), ['is anyone here?'])
})

t.test("adding the Socket.IO adapter takes five lines and lets browsers see both processes' messages", async (t) => {
  const lines = Object.entries(moved).flatMap(([before, after]) => {
    return after === '' ? [before] : after.split('\n').filter((line) => line !== before)
  })
  t.equal(lines.length, 5)
  const cluster = chat
    .split('\n')
    .map((line) => moved[line] ?? line)
    .join('\n')
  const [one, other] = await openChats(t, cluster)
  // Messages stay on their own server until the processes have found each other, which takes a moment.
  await until(async () => {
    await write(one, 'try')
    return (await other.locator('li').count()) > 0
  })
  const texts = ['hello', 'is anyone here?', 'yes']
  for (const [i, text] of texts.entries()) {
    await write(i % 2 === 0 ? one : other, text)
    for (const page of [one, other]) await page.locator('li', { hasText: text }).waitFor()
  }
  for (const page of [one, other]) t.strictSame((await page.locator('li').allTextContents()).slice(-3), texts)
})
