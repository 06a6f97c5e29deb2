/** Tests examples/rooms in a browser. */
import type { Page } from 'playwright-core'
import { io } from 'socket.io-client'
import t from 'tap'
import { browserOfFile } from '../dashboard/fixtures/browser.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { GuideRunner, type RunningCommand } from '../fixtures/guide-runner.js'
import { RawClient } from '../fixtures/raw-client.js'
import { freePorts } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

t.setTimeout(fileTimeoutMs)
const browser = await browserOfFile()
const newcomer = await GuideRunner.create(t)
await newcomer.bring('examples')
await newcomer.link('socket.io')
const first = await freePorts(3)
const ports = [first, first + 1, first + 2]

async function start(): Promise<RunningCommand> {
  const running = newcomer.start(`exec node examples/rooms/start.js ${first}`)
  t.ok(await running.says((text) => ports.every((port) => text.includes(`:${port}/ is process`))), running.output)
  return running
}

async function enter(port: number, room = 'tea'): Promise<Page> {
  const page = await browser.newPage()
  page.setDefaultTimeout(60_000)
  await page.goto(`http://127.0.0.1:${port}/?room=${encodeURIComponent(room)}`)
  await hostOn(page)
  return page
}

/**
 * Waits until the page shows that its room is hosted by a process whose PID isn't `old`. Returns the port and PID of
 * that process.
 */
async function hostOn(page: Page, old = 0): Promise<{ port: number; pid: number }> {
  const status = page.getByRole('status').filter({ hasText: new RegExp(`kill -9 (?!${old}$)`) })
  const [, port, pid] = /:(\d+)\..* (\d+)$/.exec(await status.innerText())!
  return { port: Number(port), pid: Number(pid) }
}

async function write(page: Page, text: string): Promise<void> {
  await page.fill('#text', text)
  await page.press('#text', 'Enter')
}

/** Waits until the page shows at least `count` messages, and returns them all. */
async function messagesOn(page: Page, count: number): Promise<string[]> {
  await page
    .locator('li')
    .nth(count - 1)
    .waitFor()
  return page.locator('li').allTextContents()
}

let running = await start()
const history = ['guest: hello', 'guest: is anyone here?', 'guest: still here', 'guest: so am I']

t.test('a chat room keeps its history when the process that hosts it is killed', async (t) => {
  const pages = await Promise.all(ports.map((port) => enter(port)))
  for (const [i, text] of ['hello', 'is anyone here?'].entries()) {
    await write(pages[i]!, text)
    for (const page of pages) t.strictSame(await messagesOn(page, i + 1), history.slice(0, i + 1))
  }
  const host = await hostOn(pages[0]!)
  t.match(running.output, `:${host.port}/ is process ${host.pid}\n`)
  const [orphan, survivor] = [0, 1].map((step) => pages[(host.port - first + step) % 3]!) as [Page, Page]
  process.kill(host.pid, 'SIGKILL')
  await write(survivor, 'still here')
  t.strictSame(await messagesOn(survivor, 3), history.slice(0, 3))
  t.not((await hostOn(survivor, host.pid)).pid, host.pid)
  await write(orphan, 'so am I')
  for (const page of pages) t.strictSame(await messagesOn(page, 4), history, 'also the page of the killed server')
  for (const page of pages) await page.close()
})

t.test('HTML in room names, user names and messages is rendered as text', async (t) => {
  const markup = '<img src=x onerror=alert(1)>'
  const page = await enter(first, markup)
  await page.fill('#name', markup)
  await write(page, markup)
  t.strictSame(await messagesOn(page, 1), [`${markup}: ${markup}`])
  t.equal(await page.locator('h1').textContent(), markup)
  t.equal(await page.locator('img').count(), 0)
  await page.goto(`http://127.0.0.1:${first}/?room=${'x'.repeat(101)}`)
  await page.getByText('a room needs a name of 1 to 100 characters').waitFor()
  await page.close()
})

t.test('a chat server rejects malformed messages and stores a resent message only once', async (t) => {
  const socket = io(`http://127.0.0.1:${first}`, { auth: { room: 'rules' } })
  t.teardown(() => socket.close())
  const heard: string[] = []
  socket.on('message', ({ text }: { text: string }) => heard.push(text))
  await new Promise((resolve) => socket.once('history', resolve))
  const good = { id: '1', name: 'anna', text: 'once' }
  socket.emit('post')
  for (const bad of [null, 7, { ...good, text: {} }, { ...good, text: 'x'.repeat(1_001) }, { ...good, name: '' }]) {
    t.match(await socket.emitWithAck('post', bad), 'a message needs')
  }
  for (const message of [good, good, { ...good, id: '2', text: 'last' }]) await socket.emitWithAck('post', message)
  await until(() => heard.includes('last'))
  t.strictSame(heard, ['once', 'last'])
})

t.test('chat history survives a restart of all servers, even with an incomplete HTTP request pending', async (t) => {
  const unfinished = RawClient.ask(t, `http://127.0.0.1:${first}/`, 'GET /')
  await unfinished.status()
  unfinished.socket.write('GET / HTTP/1.1\r\n')
  running.child.kill('SIGTERM')
  t.equal(await running.ended, 0, running.output)
  running = await start()
  t.strictSame(await messagesOn(await enter(first), 4), history)
})
