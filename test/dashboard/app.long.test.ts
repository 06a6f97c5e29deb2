import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import t from 'tap'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import { sampleFields, type LiveMessage } from '../../lib/http/live/protocol.js'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { Script, projectRoot } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { ask, served } from '../http/fixtures/ask.js'
import { noPostgres, postgres } from '../queue/fixtures/postgres.js'
import { complaints } from './fixtures/browser.js'
import { browser, flaws, open, openFolder, shows } from './fixtures/page.js'
import { Stage } from './fixtures/stage.js'

/** Resolves when the peer next emits `event`. */
function next(peer: Telepathine, event: string): Promise<void> {
  return new Promise((resolve) => void peer.once(event, () => resolve()))
}

t.test('the dashboard is smaller than 100 kB when gzipped', async (t) => {
  const folder = join(projectRoot, 'dist/dashboard')
  const files = readdirSync(folder).map((name) => readFileSync(join(folder, name)))
  const sum = files.reduce((bytes, file) => bytes + gzipSync(file, { level: 9 }).length, 0)
  t.ok(files.length >= 4)
  t.ok(sum < 100_000, `${sum} bytes`)
  const html = readFileSync(join(folder, 'index.html'), 'utf8')
  t.notMatch(html, /<script(?![^>]* src=)|<style| style=| on\w+=/, 'nothing in it is inline')
})

t.test('the dashboard works even if the browser reports an invalid locale', async (t) => {
  const a = await served(t)
  const context = await browser.newContext()
  t.teardown(() => context.close())
  const page = await context.newPage()
  const found = complaints(page, `http://127.0.0.1:${a.port}`)
  await page.addInitScript(`Object.defineProperty(navigator, 'language', { value: 'en-US@posix', configurable: true })`)
  await page.goto(`http://127.0.0.1:${a.port}`)
  await page.locator('.peers .row').filter({ hasText: a.name }).first().waitFor()
  t.strictSame(found, [])
})

t.test('the dashboard follows the system theme until the user selects one', async (t) => {
  const a = await served(t)
  const [dark, light] = ['rgb(13, 17, 23)', 'rgb(243, 245, 247)']
  for (const [colorScheme, themes] of [
    ['dark', [dark, light, dark]],
    ['light', [light, light, dark]],
  ] as const) {
    const { page, found } = await open(t, a, { colorScheme })
    await shows(page, '.health', 'This peer is alone')
    for (const theme of themes) {
      t.equal(await page.evaluate('getComputedStyle(document.body).backgroundColor'), theme, colorScheme)
      await page.keyboard.press('t')
    }
    await page.reload()
    await shows(page, '.health', 'This peer is alone')
    t.equal(await page.evaluate('getComputedStyle(document.body).backgroundColor'), themes[0], 'round again')
    t.strictSame(found, [])
  }
})

t.test('browsers are served the dashboard, and other clients are served the plain HTML page', async (t) => {
  const a = await served(t, { http: { token: 'long-secret', private: true } })
  const accept = 'text/html,application/xhtml+xml,*/*;q=0.8'
  const page = await ask(a, '/', { headers: { accept } })
  t.match(page, { status: 200, text: /<div id="app">/, headers: { vary: /accept/, 'x-frame-options': 'DENY' } })
  t.match(page.headers['content-security-policy'], /^default-src 'none'; script-src 'self'; style-src 'self';/)
  t.match(await ask(a, '/', { headers: { accept: '*/*' } }), { status: 401 }, 'it has data')
  t.match(await ask(a, '/plain'), { status: 401 })
  const authorization = 'Bearer long-secret'
  t.match(await ask(a, '/', { headers: { authorization } }), { status: 200, text: /<h1>processes<\/h1>/ })
  t.match(await ask(a, '/plain', { headers: { accept, authorization } }), { text: /<h1>processes<\/h1>/ })
  const script = `/${/src="([^"]+)"/.exec(page.text)?.[1]}`
  const zipped = await ask(a, script, { headers: { 'accept-encoding': 'br, gzip' } })
  t.match(zipped.headers, { 'content-encoding': 'gzip', 'cache-control': /immutable/, 'content-type': /javascript/ })
  const whole = await ask(a, script, { headers: { 'accept-encoding': 'gzip;q=0' } })
  t.equal(whole.headers['content-encoding'], undefined)
  for (const path of ['/dashboard/index.html', '/dashboard/..%2Findex.html', '/dashboard/nothing.js']) {
    t.match(await ask(a, path), { status: 404 }, path)
  }
})

t.test('the dashboard shows live membership, keys, events and calls of a three-peer cluster', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  const file = join(import.meta.dirname, 'fixtures/peer.ts')
  const c = new Script(t, file, ['0', a.name])
  await c.prints((lines) => lines.length > 0)
  const [name = ''] = c.lines
  const { page, found } = await open(t, a)
  await shows(page, '.peers .row', name)
  await shows(page, '.health', '3 of 3 peers alive')
  const nameCell = page.locator('.peers .c-peer', { hasText: 'self' })
  t.equal(await nameCell.evaluate((cell) => cell.scrollWidth - cell.clientWidth), 0, 'the self tag fits')

  const died = next(a, 'peer:stop')
  c.child.kill('SIGKILL')
  await died
  await shows(page, '.health.bad', `1 of 3 peers dead: ${name}.`)
  await shows(page, '.peers .row', 'dead')
  const back = next(a, 'peer:start')
  const again = new Script(t, file, [name.split(':')[1] ?? '', a.name])
  t.not(again.child.pid, c.child.pid)
  await back
  await shows(page, '.health.good', '3 of 3 peers alive')

  await page.keyboard.press('2')
  const known = next(a, 'set')
  b.set('price:tea', { pence: 320 }, Date.now() + 3_600_000)
  await known
  await shows(page, '.keys .row', 'price:tea')
  await page.getByRole('button', { name: 'price:tea' }).click()
  await shows(page, '.value pre', '"pence": 320')
  await page.getByLabel('Search keys').fill('nothing')
  await shows(page, '.empty', 'No matching keys.')

  await page.keyboard.press('Escape')
  await page.keyboard.press('3')
  const heard = new Promise<void>((resolve) => a.hearOnce('order:new', () => resolve()))
  b.say('order:new', { id: 42 })
  await heard
  await shows(page, '.events .row', '{"id":42}')
  await page.getByRole('button', { name: 'Pause' }).click()
  b.say('order:paused')
  await shows(page, '.pause', 'Resume (1 new)')
  t.equal(await page.locator('.events .row', { hasText: 'order:paused' }).count(), 0)
  await page.keyboard.press('p')
  await shows(page, '.events .row', 'order:paused')
  await page.getByRole('button', { name: 'say', exact: true }).click()
  await page.locator('.events .row', { hasText: 'order:new' }).first().waitFor({ state: 'detached' })

  const work = new Dispatcher(b)
  work.serve('sum', (n: number) => n + 1)
  await page.keyboard.press('4')
  await shows(page, '.work .row', 'sum')
  await page.getByLabel('service', { exact: true }).fill('sum')
  await page.getByLabel('input: JSON or text').fill('41')
  await page.getByRole('button', { name: 'Send' }).click()
  await shows(page, 'output', '42')
  await shows(page, '.work .row', b.name)
  await work.stop()
  await a.stop()
  await shows(page, '.lost', 'Connection to this peer lost. The data is ')
  t.strictSame(
    found.filter((line) => !/ERR_CONNECTION_REFUSED|WebSocket is closed/.test(line)),
    [],
  )
})

t.test('with the private option, the dashboard requires the access token for both reads and writes', async (t) => {
  const a = await served(t, { http: { token: 'long-secret', private: true } })
  const { page, found } = await open(t, a)
  await shows(page, '.unlock', 'Access token required.')
  await page.getByLabel('Token').fill('wrong-secret')
  await page.keyboard.press('Enter')
  await shows(page, '.unlock', 'Wrong token.')
  t.equal((await page.locator('.peers .row').count()) > 1, false, 'nothing to see')
  await page.getByLabel('Token').fill('long-secret')
  await page.keyboard.press('Enter')
  await shows(page, '.health', 'This peer is alone')
  await page.keyboard.press('2')
  await page.getByLabel('key on this peer').fill('a/b ..')
  await page.getByLabel('value: JSON or text').fill('[1, 2]')
  await page.getByRole('button', { name: 'Set', exact: true }).click()
  await shows(page, '.keys .row', '[1,2]')
  t.strictSame(a.get('a/b ..'), [1, 2])
  await page.getByRole('button', { name: 'a/b ..' }).click()
  await page.getByRole('button', { name: 'Delete' }).click()
  await shows(page, '.empty', 'No matching keys.')
  await page.keyboard.press('3')
  await page.getByLabel('event', { exact: true }).fill('hello')
  await page.getByRole('button', { name: 'Say', exact: true }).click()
  await shows(page, '.events .row', 'hello')
  await page.getByRole('button', { name: 'Lock', exact: true }).click()
  await shows(page, '.unlock', 'Access token required.')
  t.strictSame(found, [])
})

t.test('the dashboard says that the peer needs a token, and asks for it once the peer has one', async (t) => {
  const network = 'a-network-key-of-some-length'
  const a = await served(t, { network })
  const { page } = await open(t, a)
  await shows(page, '.lost', 'No access: the peer needs a token')
  t.equal(await page.getByLabel('Token').count(), 0)
  const { port } = a
  await a.stop()
  const restarted = new Telepathine(port, [], { network, http: { token: 'long-secret' } })
  t.teardown(() => restarted.stop())
  await restarted.start().ready()
  await shows(page, '.unlock', 'Access token required.')
  t.equal(await page.locator('.lost').count(), 0)
})

t.test('the state view shows maps, presence lists and counters, and can set a key in a map', async (t) => {
  const a = await served(t)
  for (let i = 0; i < 1_000; i++) a.map('crowd').set(`user ${i}`, i)
  a.map('settings').set('mode', 'night')
  a.presence('users').track('anna', { tab: 3 })
  a.counter('served').add(7)
  const { page, found } = await open(t, a)
  await shows(page, '.peers .row', a.name)
  await page.keyboard.press('2')
  const owner = page.getByLabel('Owner')
  await owner.selectOption('map settings')
  await page.getByRole('button', { name: 'mode' }).click()
  await shows(page, 'aside.value', `set by ${a.name}`)
  await page.getByPlaceholder('key in map settings').fill('banner')
  await page.getByPlaceholder('value: JSON or text').fill('[1]')
  await page.getByRole('button', { name: 'Set', exact: true }).click()
  await shows(page, '.keys .row', 'banner')
  t.strictSame(a.map('settings').get('banner'), [1])
  await owner.selectOption('presence users')
  await page.getByRole('button', { name: 'anna' }).click()
  await shows(page, 'aside.value pre', '"tab": 3')
  await owner.selectOption('counters')
  await page.getByRole('button', { name: 'served' }).click()
  a.counter('served').add(1)
  await shows(page, 'aside.value pre', '8')
  t.strictSame(found, [])
})

t.test('the state view updates its match count when keys outside the displayed rows change', async (t) => {
  const a = await served(t)
  for (let i = 0; i < 600; i++) a.set(`key:${i}`, 0)
  const { page } = await open(t, a)
  await page.getByRole('link', { name: 'State' }).click()
  await shows(page, 'main', /\d+ of 600/)
  for (let i = 550; i <= 600; i++) a.set(`key:${i}`, 1)
  await shows(page, 'main', 'first 500 of 601')
})

t.test('a dashboard view shows a change that arrives right after the view opens', async (t) => {
  const a = await served(t)
  const { page } = await open(t, a)
  await shows(page, '.health', /./)
  // Disable timers to widen the gap between rendering and `useEffect`, which Preact runs from a timer after painting.
  await page.evaluate(`setTimeout = () => 0; location.hash = 'work'`)
  await shows(page, 'h2', 'Work')
  new Dispatcher(a).serve('sum', (n: number) => n + 1)
  await shows(page, '.work .row', 'sum')
})

t.test('the chart axes of an idle peer have no fractional labels', async (t) => {
  const { page } = await open(t, await served(t))
  await page.evaluate(`labels = []; CanvasRenderingContext2D.prototype.fillText = (text) => labels.push(text); 0`)
  await page.waitForFunction(() => (Reflect.get(globalThis, 'labels') as string[]).includes('1\u202fms'))
  const labels = await page.evaluate<string[]>('labels')
  t.strictSame([...new Set(labels.filter((label) => !label.includes(':')))].sort(), ['0', '1\u202fB', '1\u202fms'])
})

t.test('the work view and the metrics show entity counts by type and peer', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  const { page, found } = await open(t, a)
  await shows(page, '.peers .row', b.name)
  await page.keyboard.press('4')
  await shows(page, '.work', 'No services.')
  t.equal(await page.locator('.entities').count(), 0, 'the panel is absent while no peer hosts any')
  const Room = defineEntity('room', { methods: { enter: () => true } })
  const hosts = [a, b].map((peer) => new Entities(new Dispatcher(peer), Room))
  await shows(page, '.entities .row', /room ×2/)
  for (let i = 0; i < 40; i++) await hosts[0]!.get(`room ${i}`).enter()
  await hosts[0]!.listen('room 1').ready
  await shows(page, '.entities .row', /room ×24001\d+$/)
  for (const [i, peer] of [a, b].entries()) {
    const { open: count } = hosts[i]!.stats
    await shows(page, `.entities .row:has-text("${peer.name}") .c-open`, new RegExp(`^${count}$`))
    t.match((await ask(peer, '/metrics')).text, `telepathine_entities_open{entity="room"} ${count}\n`)
  }
  t.strictSame(await flaws(page), [])
  await page.getByRole('button', { name: 'room' }).click()
  await page.locator('.entities .inset').first().waitFor({ state: 'detached' })
  for (const host of hosts) await host.stop()
  await page.locator('.entities').waitFor({ state: 'detached' })
  t.strictSame(found, [])
})

t.test('the queues view lists schedules, and can run and pause them', async (t) => {
  const a = await served(t, { http: true })
  const work = new Dispatcher(a, { queue: await openFolder(t) })
  t.teardown(() => work.stop({ grace: 0 }))
  work.serve('mail/send', () => 'sent', { durable: true })
  await work.schedule('mail/send', '0 3 * * *', 3)
  const { page, found } = await open(t, a)
  await page.getByRole('link', { name: 'queues' }).click()
  await shows(page, '.schedules li', 'mail/send 0 3 * * * UTC')
  await page.getByRole('form', { name: 'Run now mail/send' }).getByRole('button').click()
  await shows(page, '.schedules li', 'ago: done')
  await page.getByRole('form', { name: 'Pause mail/send' }).getByRole('button').click()
  await shows(page, '.schedules li', 'paused')
  t.match(await work.schedules(), [{ isPaused: true }])
  t.strictSame(await flaws(page), [])
  t.strictSame(found, [])
})

t.test('the queues view shows the progress of running jobs, and can pause and cancel jobs', async (t) => {
  const a = await served(t)
  const work = new Dispatcher(a, { queue: await openFolder(t) })
  t.teardown(() => work.stop({ grace: 0 }))
  const token = await work.enqueue('report', 1, { key: 'k' })
  await work.limit('report', { perSecond: 0.5, concurrency: 100, groupConcurrency: 1 })
  const { page, found } = await open(t, a)
  await page.getByRole('link', { name: 'queues' }).click()
  await page.getByRole('button', { name: 'report' }).click()
  await shows(page, '.value', 'Rate limit: 0.5 jobs per second.')
  await shows(page, '.value', 'Concurrency limit: 100 jobs across all workers.')
  await shows(page, '.value', 'Group concurrency limit: 1 job per group.')
  const button = (name: string) => page.getByRole('form', { name }).getByRole('button').click()
  await button('Pause report jobs')
  await shows(page, '.queues .row', 'reportpaused')
  t.match(await work.queues(), [{ isPaused: true }])
  let report = (_: unknown): unknown => undefined
  work.serve(
    'report',
    (_, call) =>
      new Promise((resolve) => {
        report = (value) => call.emit(value)
        report({ percent: 40 })
        call.signal.addEventListener('abort', resolve)
      }),
    { durable: true },
  )
  await button('Resume report jobs')
  await page.getByRole('button', { name: /^running/ }).click()
  await shows(page, '.letters li', `1progress {"percent":40}${token} from ${a.name}`)
  await shows(page, '.letters li', `attempt 1 of 5 on ${a.name}`)
  t.strictSame(await flaws(page), [])
  report({ percent: 80 })
  await shows(page, '.letters li', '{"percent":80}')
  await button(`Cancel ${token}`)
  await t.rejects(work.outcome(token), { code: 'ERR_ABORTED' })
  await page.locator('.letters li').waitFor({ state: 'detached' })
  t.strictSame(found, [])
})

t.test("the queues view shows a retrying job's previous error", async (t) => {
  const a = await served(t)
  const work = new Dispatcher(a, { queue: await openFolder(t) })
  t.teardown(() => work.stop({ grace: 0 }))
  work.serve('hook', () => Promise.reject(new Error('status 429')), { durable: true })
  const token = await work.enqueue('hook', 1, { backoff: 3_600_000 })
  const { page, found } = await open(t, a)
  await page.getByRole('link', { name: 'queues' }).click()
  await page.getByLabel('Find a job').fill(token)
  await page.getByRole('button', { name: 'Find' }).click()
  await shows(page, '.letters li', 'Previous attempt: ERR_HANDLER status 429')
  t.strictSame(await flaws(page), [])
  t.strictSame(found, [])
})

t.test('the queues view paginates jobs, shows stack traces, and can retry all dead letters', async (t) => {
  const a = await served(t)
  a.map('sessions').set('one', 1)
  const work = new Dispatcher(a, { queue: await openFolder(t), stacks: true })
  t.teardown(() => work.stop({ grace: 0 }))
  const tokens = []
  for (let n = 0; n < 25; n++) tokens.push(await work.enqueue('mail', { n }, { attempts: 1 }))
  await work.enqueue('mail', 'later', { delay: 3_600_000 })
  const { page, found } = await open(t, a)
  await shows(page, '.figures', 'Shared entries1 1 map')
  await page.getByRole('link', { name: 'queues' }).click()
  await page.getByRole('button', { name: 'mail' }).click()
  await shows(page, '.letters li', /^"later".*due in (59|1)/)
  const choose = (state: string) => page.getByRole('button', { name: new RegExp(`^${state}`) }).click()
  await choose('waiting')
  await shows(page, '.letters', '{"n":19}')
  t.equal(await page.locator('.letters li').count(), 20)
  await page.getByRole('button', { name: 'Next' }).click()
  await shows(page, '.letters', '{"n":24}')
  t.equal(await page.locator('.letters li').count(), 5)
  let isWell = false
  work.serve(
    'mail',
    function sendMail() {
      if (!isWell) throw new RangeError('no such address')
    },
    { durable: true },
  )
  await shows(page, '.queues .c-dead', '25')
  // Keep the calls coming, because the chart samples a rate and could miss a single burst.
  const calls = setInterval(() => void work.request('mail').catch(() => undefined), 100).unref()
  await shows(page, '.jobs .legend', /failed [\d.]*[1-9]/)
  clearInterval(calls)
  await choose('dead')
  await shows(page, '.letters li', `1 attempt on ${a.name}`)
  t.match(await page.locator('.letters pre').first().innerText(), /^RangeError: no such address\n +at sendMail/)
  t.strictSame(await flaws(page), [])
  isWell = true
  await page.getByRole('form', { name: 'Retry all mail dead letters' }).getByRole('button').click()
  await shows(page, '.value', 'No dead letters.')
  await t.resolves(Promise.all(tokens.map((token) => work.outcome(token))))
  t.strictSame(found, [])
})

t.test('an operator can diagnose and clean up a PostgreSQL queue', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  const [a, b] = [await served(t), await served(t)]
  b.addPeer(a.name)
  const queue = await openQueue(server.url)
  const [work, worker] = [new Dispatcher(a, { queue }), new Dispatcher(b, { queue, stacks: true })]
  t.teardown(async () => {
    await Promise.all([work.stop({ grace: 0 }), worker.stop({ grace: 0 })])
    await queue.close()
    await server.remove()
  })
  function sendMail({ fault }: { fault?: string }): string {
    if (fault !== undefined) throw new Error(fault)
    return '<b>sent</b>'
  }
  worker.serve('mail', sendMail, { durable: true })
  work.serve('sms', sendMail, { durable: true })
  const run = async (input: object, name = 'mail'): Promise<string> => {
    const token = await work.enqueue(name, input, { attempts: 1 })
    await work.outcome(token).catch(() => undefined)
    return token
  }
  const { page, found } = await open(t, a)
  const click = (role: 'link' | 'button', name: string | RegExp) => page.getByRole(role, { name }).click()
  /** Checks a view at phone and desktop widths. Set `SHOTS` to a directory to save screenshots. */
  const inspect = async (view: string): Promise<void> => {
    for (const width of [375, 1280]) {
      await page.setViewportSize({ width, height: 800 })
      t.equal(await page.evaluate('document.documentElement.scrollWidth'), width, `${view} fits ${width} pixels`)
      t.strictSame(await flaws(page), [])
      if (process.env['SHOTS']) await page.screenshot({ path: join(process.env['SHOTS'], `${view}-${width}.png`) })
    }
  }

  // Step 1: the overview shows whether anything is wrong.
  const done = await run({})
  await shows(page, '.health.good', '2 of 2 peers alive')
  await work.enqueue('report?a&b', 'March')
  await shows(page, '.health.warn', 'report?a&b has 1 waiting job and no worker in this cluster.')
  await Promise.all(Array.from({ length: 120 }, () => run({ fault: 'mailbox is full' })))
  const newest = await run({ fault: '<img src=x> password has expired' })
  await shows(page, '.figures', /Dead letters121 Unserved jobs1 waitingOldest due job\d+.(s|min) report/)
  t.equal((await ask(a, '/readyz')).status, 200)
  await inspect('front')
  await click('link', /^Oldest due job/)
  await shows(page, '.jobs', /No peer in this cluster serves this job name.*"March"/)
  await inspect('unserved')
  await page.goBack()

  // Step 2: the dead letters show what has just failed, and why.
  await click('link', 'mail has 121 dead letters.')
  await shows(page, '.letters li:first-child', `<img src=x> password has expired"}${newest}`)
  t.match(await page.locator('.letters pre').first().innerText(), /^Error: <img src=x> password.*\n +at sendMail/)
  await shows(page, '.pages', 'newest first (more available)')
  await inspect('dead')

  // Step 3: searching by job ID shows what happened to a specific job.
  const search = async (token: string, text: RegExp): Promise<void> => {
    await page.getByLabel('Find a job').fill(` ${token} `)
    await page.keyboard.press('Enter')
    await shows(page, '.jobs', text)
  }
  await search(done, /State: done, in mail.*"<b>sent<\/b>".*1 attempt/)
  await search(await run({ fault: 'no credit' }, 'sms'), /State: dead, in sms.*no credit.*set stacks: true/)
  await inspect('job')
  await click('button', 'Discard')
  await shows(page, '.jobs', /State: failed.*the job was discarded/)
  await click('button', 'Close')

  // Step 4: the job counts and finished jobs show whether jobs are being processed.
  await shows(page, '.queues .row', 'sms000001')
  await inspect('names')
  await click('button', 'mail')
  await click('button', 'finished')
  await shows(page, '.jobs', `1 worker: ${b.name}`)
  await shows(page, '.jobs', `the newest 10,000 outcomes across all job names are searched.done "<b>sent</b>"${done}`)
  await inspect('finished')

  // Step 5: clean up by discarding the dead letters.
  await click('button', 'dead 121')
  await click('button', 'Discard older…')
  t.equal(await page.locator('.bulk p').count(), 0, 'a missing time is rejected')
  await page.getByLabel('Enqueued before').fill('2001-01-01T00:00')
  await click('button', 'Discard older…')
  await shows(page, '.bulk', 'There are no dead letters enqueued before 2001-01-01 00:00:00.')
  await click('button', 'Discard all…')
  await shows(page, '.question', 'Discard 121 dead letters of any age?')
  await inspect('discard')
  await click('button', 'Keep them')
  await click('button', 'Discard all…')
  await click('button', 'Yes, discard')
  await shows(page, '.jobs', /Discarded 121 dead letters.*No dead letters/)
  t.strictSame(await work.dead('mail'), [])
  t.strictSame(found, [])
})

t.test('the queues view warns if a peer serves the same job name from a different queue', async (t) => {
  const a = await served(t)
  const b = await served(t)
  b.addPeer(a.name)
  for (const peer of [a, b]) {
    const work = new Dispatcher(peer, { queue: await openFolder(t) })
    t.teardown(() => work.stop({ grace: 0 }))
    work.serve('mail', () => 'sent', { durable: true })
  }
  const { page } = await open(t, a)
  await page.getByRole('link', { name: 'queues' }).click()
  await t.resolves(shows(page, '.lost', `A different queue is used for mail on ${b.name}.`))
})

t.test('the queues view shows the newest dead letters even if the engine cannot list jobs', async (t) => {
  const a = await served(t)
  const queue = await openFolder(t)
  Object.defineProperty(queue.engine, 'lists', { value: undefined })
  const work = new Dispatcher(a, { queue })
  t.teardown(() => work.stop({ grace: 0 }))
  work.serve('mail', () => Promise.reject(new Error('no such address')), { durable: true })
  await t.rejects(work.outcome(await work.enqueue('mail', 'to ann', { attempts: 1 })))
  const { page } = await open(t, a)
  await page.getByRole('link', { name: 'queues' }).click()
  await page.getByRole('button', { name: 'mail' }).click()
  await shows(page, '.letters li', 'no such address"to ann"')
  await page.getByRole('button', { name: /^waiting/ }).click()
  await shows(page, '.value', 'This queue engine cannot list waiting jobs.')
})

t.test('the queues view shows job counts and dead letters, and can retry or discard a dead letter', async (t) => {
  const a = await served(t, { http: { token: 'long-secret', private: false } })
  const { page, found } = await open(t, a)
  await shows(page, '.health', 'This peer is alone')
  t.equal(await page.getByRole('link', { name: 'queues' }).count(), 0, 'the view is absent without a queue')
  await page.keyboard.press('5')
  t.equal(await page.locator('main.cluster').count(), 1)

  const queue = await openFolder(t)
  const work = new Dispatcher(a, { queue })
  t.teardown(() => work.stop({ grace: 0 }))
  const input = { to: '<b>x</b>', text: 'x'.repeat(10_000) }
  const enqueue = (input: unknown) => work.enqueue('mail/send', input, { attempts: 1 })
  const [one, two] = await Promise.all([enqueue(input), enqueue(2)])
  await work.enqueue('report', 1, { delay: 3_600_000 })
  await page.getByRole('link', { name: 'queues' }).click()
  const row = (name: string) => page.locator('.queues .row').filter({ hasText: name })
  const cells = (name: string) => row(name).locator('.cell:not(.c-oldest)').allTextContents()
  // Wait until the last job appears, because an earlier update may include only some of the jobs.
  await shows(page, '.queues .row', 'report')
  t.strictSame(
    [await cells('mail/send'), await cells('report')],
    [
      ['mail/send', '2', '0', '0', '0', '0', 'none', ''],
      ['report', '0', '1', '0', '0', '0', '0', ''],
    ],
  )
  let isWell = false
  work.serve(
    'mail/send',
    () => {
      if (!isWell) throw new RangeError('no such \u202e address')
      return 'sent'
    },
    { durable: true },
  )
  await shows(page, '.queues .c-dead', '2')
  await page.getByRole('button', { name: 'mail/send' }).click()
  await shows(page, '.value', 'This page is read-only. Click Unlock')
  t.equal(await page.locator('.letters').count(), 0, 'dead letters need the token')

  await page.getByRole('button', { name: 'Unlock' }).click()
  await page.getByLabel('Token').fill('long-secret')
  await page.keyboard.press('Enter')
  await shows(page, '.letters li', one)
  const letter = page.locator('.letters li').filter({ hasText: one })
  t.match(await letter.textContent(), `ERR_HANDLER no such \\u{202e} address{"to":"<b>x</b>","text":"xxx`)
  t.match(await letter.textContent(), `from ${a.name},`)
  t.match(await letter.textContent(), /1 attempt/)
  t.ok(((await letter.textContent()) ?? '').length < 2_000, 'cut short')
  t.strictSame(await flaws(page), [])
  await page
    .getByRole('form', { name: `Discard ${two}` })
    .getByRole('button')
    .click()
  await page.locator('.letters li').filter({ hasText: two }).waitFor({ state: 'detached' })
  isWell = true
  await page
    .getByRole('form', { name: `Retry ${one}` })
    .getByRole('button')
    .click()
  // Wait for the retry to be applied, because until then `outcome` still reports the old failure.
  await shows(page, '.value', 'No dead letters.')
  t.equal(await work.outcome(one), 'sent')
  await t.rejects(work.outcome(two), { code: 'ERR_ABORTED' })

  queue.engine.depths = () => Promise.reject(new Error('the server is gone'))
  await shows(page, '.lost', 'The queue is not responding. The data is ')
  t.strictSame(await cells('report'), ['report', '0', '1', '0', '0', '0', '0', ''], 'as it was')
  await work.stop()
  await shows(page, '.empty', 'This peer has no queue.')
  await page.getByRole('link', { name: 'queues' }).waitFor({ state: 'detached' })
  t.strictSame(found, [])
})

t.test('the dashboard shows no forms until the user enters the access token', async (t) => {
  const a = await served(t, { http: { token: 'long-secret', private: false } })
  const { page } = await open(t, a)
  await shows(page, '.health', 'This peer is alone')
  await page.setViewportSize({ width: 1_000, height: 600 })
  for (const part of ['.figures', '.ring', '.peers', '.disputes', '.chart']) {
    const { height = 0 } = (await page.locator(part).first().boundingBox()) ?? {}
    t.ok(height > 40, `${part} is ${height} high in a small window`)
  }
  for (const view of ['2', '3', '4']) {
    await page.keyboard.press(view)
    await page.locator('main.single').waitFor()
    t.equal(await page.locator('form.act').count(), 0)
  }
  await shows(page, '.hint', 'This page is read-only. Click Unlock')
  await page.getByRole('button', { name: 'Unlock' }).click()
  await page.getByLabel('Token').fill('wrong-secret')
  await page.keyboard.press('Enter')
  await shows(page, '.unlock', 'Wrong token.')
  await shows(page, '.status', 'live')
  await page.getByLabel('Token').fill('long-secret')
  await page.keyboard.press('Enter')
  await page.locator('form.act').first().waitFor()
})

t.test('HTML in names and values from other peers is shown as plain text in every view', async (t) => {
  const evil = '<img src=x onerror=alert(1)><script>pwned=1</script>"\'`javascript:pwned\u202e\u0000${{'
  const key = `${evil}:1`
  const other = `${evil} other:2`
  const state = { incarnation: 1, since: 0, place: 0.3, phi: 1, muteSince: null, version: 1 }
  const row = { ...state, keys: 1, bytes: 1, metadata: evil }
  const counts = { concurrency: 1, inflight: 1, running: 1, waiting: 1 }
  const figures = { ...counts, calls: 1, errors: 1, refused: 1, p50: 1, p99: 1 }
  const apps = { key: evil, app: evil, peer: key, isWanted: true, state: evil, version: 1, error: evil }
  const snapshot: LiveMessage = {
    type: 'snapshot',
    version: 1,
    at: Date.now(),
    self: {
      name: key,
      cluster: evil,
      incarnation: 1,
      writes: 'open',
      mayWrite: true,
      phiThreshold: 8,
      heartbeatIntervalMs: 500,
    },
    tables: {
      peers: [
        { ...row, key, state: 'suspect' },
        { ...row, key: other, state: 'dead' },
      ],
      rumours: [{ key: evil, by: key, about: other, verdict: 'dead', at: 0, stands: true }],
      workers: [{ key: evil, service: evil, peer: key, version: evil, tags: evil, load: evil, ...figures }],
      problems: [{ key: evil, peer: key, kind: evil, cause: `${evil} fails`, remedy: evil, since: 0 }],
      apps: [apps, { ...apps, key: 'failed', state: 'failed' }],
      queues: [
        {
          key: evil,
          waiting: 1,
          delayed: null,
          running: null,
          dead: 1,
          unreadable: 0,
          isPaused: true,
          perSecond: 5,
          concurrency: 100,
          groupConcurrency: 5,
          otherQueues: '',
          workerCount: 0,
          workerNames: '',
          isUnserved: false,
          oldestDueAt: null,
          atLeast: '',
        },
      ],
      refusals: [],
      shared: [],
      entities: [],
    },
    queue: { silentSince: 0, more: 3 },
    history: [sampleFields.map(() => 1)],
  }
  const found = { peer: key, key: evil, text: evil, bytes: 1, version: 1, expiresAt: 1 }
  const keys = { found: { want: { text: '', sort: 'key' as const, descending: false }, count: 1 }, set: [found] }
  const stream = [{ id: 1, at: 0, kind: 'say' as const, peer: key, name: evil, text: evil }]
  const a = await served(t)
  a.set(evil, { [evil]: evil })
  const context = await browser.newContext({ locale: 'en-GB', viewport: { width: 1280, height: 800 } })
  t.teardown(() => context.close())
  const page = await context.newPage()
  const letter = { token: evil, input: evil, key: evil, from: evil, enqueuedAt: 0, attempts: 1 }
  const error = { code: evil, message: evil, stack: evil }
  const jobs = [{ ...letter, worker: evil, progress: { [evil]: evil }, error }]
  const value = { ...found, type: evil, format: 'text', by: evil }
  await page.route(/\/queues\//, (route) => route.fulfill({ json: { jobs } }))
  await page.route(/\/live\/value/, (route) => route.fulfill({ json: value }))
  const wrong = complaints(page, `http://127.0.0.1:${a.port}`)
  page.on('dialog', () => t.fail('a dialog came'))
  await page.routeWebSocket(/\/live$/, (socket) => {
    const heartbeat = setInterval(() => socket.send(JSON.stringify({ type: 'delta', at: Date.now() })), 500)
    t.teardown(() => clearInterval(heartbeat))
    socket.onMessage(() => {
      socket.send(JSON.stringify({ ...snapshot, at: Date.now() }))
      socket.send(JSON.stringify({ type: 'delta', at: Date.now(), keys, stream } satisfies LiveMessage))
    })
  })
  await page.goto(`http://127.0.0.1:${a.port}/`)
  const literal = '<img src=x onerror=alert(1)><script>pwned=1</script>"\'`javascript:pwned\\u{202e}\\u{0}${{'
  for (const [view, places] of [
    ['1', ['.top h1', '.top .from', '.health', '.ring text', '.peers .row', '.disputes li', '.disputes ul ul']],
    ['2', ['.keys .c-key', '.keys .c-value', '.keys .c-peer', 'select option']],
    ['3', ['.events .c-peer', '.events .c-name', '.events .c-text']],
    ['4', ['.work .c-service', '.work .c-app', '.failures', '.work .c-load', '.work .c-tags']],
    ['5', ['.queues .c-queue']],
  ] as const) {
    await page.keyboard.press('Escape')
    await page.keyboard.press(view)
    if (view === '4') for (const row of [1, 0]) await page.locator('.work button.plain').nth(row).click()
    for (const place of places) {
      await page
        .locator(place)
        .filter({ hasText: literal.slice(0, 18) })
        .first()
        .waitFor({ state: 'attached' })
      t.pass(place)
    }
    if (view === '1') await page.locator('.peers .row:not(.head)').first().click()
    if (view === '2') {
      await page.locator('.keys .row:not(.head)').first().click()
      await page.locator('.value').waitFor()
      t.match(await page.locator('.value h2').textContent(), literal)
      await shows(page, '.value pre', literal.slice(0, 18))
      t.equal(await page.locator('.value pre').textContent(), literal)
      t.notMatch(await page.getByLabel('Owner', { exact: true }).textContent(), /\u202e/)
    }
    if (view === '1') {
      t.match(await page.locator('aside.details').textContent(), `${literal} fails`)
      t.match(await page.locator('.health').textContent(), `${literal} fails`)
    }
    if (view === '5') {
      await page.locator('.queues .row:not(.head)').first().click()
      t.match(await page.locator('.value > header h2').textContent(), literal)
      await shows(page, '.letters pre', literal.slice(0, 18))
      await shows(page, '[aria-label^="Dead letters"] li', literal.slice(0, 18))
    }
    t.strictSame(await flaws(page), [])
  }
  const made = await page.evaluate<{ title: string }>(`({
    images: document.querySelectorAll('img, iframe, object, embed').length,
    scripts: [...document.scripts].filter(({ src }) => !src.startsWith(location.origin)).length,
    links: [...document.links].map(({ href }) => href).filter(href => !href.startsWith(location.origin)),
    pwned: 'pwned' in globalThis,
    title: document.title,
  })`)
  t.match(made, { images: 0, scripts: 0, links: [], pwned: false })
  t.notMatch(made.title, /[\u0000\u202e]/)
  t.strictSame(wrong, [])
})

t.test('the dashboard reports a partition in a 100-peer cluster, without accessibility violations', async (t) => {
  const stage = await new Stage(100).open(t)
  stage.peer(3).set('sensor', 1)
  const work = new Dispatcher(stage.seen, { queue: await openFolder(t) })
  await work.enqueue('invoice', 1)
  t.teardown(() => work.stop({ grace: 0 }))
  stage.world.network.partition(Array.from({ length: 30 }, (_, i) => i + 10))
  const first = await open(t, stage)
  // Failure detection runs in virtual time, which falls behind real time on a busy machine.
  const foundByUs = stage.world.time.nowUs + 30_000_000
  await until(() => stage.seen.deadPeers().length === 30 || stage.world.time.nowUs > foundByUs, 300_000)
  await shows(first.page, '.health', '30 peers failed within 10 s')
  // Check this first, because suspicions are shown for only a minute, and the loop below can take longer.
  await shows(first.page, '.disputes li', 'declared dead by')
  t.ok((await first.page.locator('.ring .chord.dead').count()) > 0)
  await first.page.setViewportSize({ width: 1280, height: 1000 })
  // Click the leftmost peer, which is three quarters of the way around the ring.
  await first.page.locator('.ring .spot').nth(75).click()
  await first.page.locator('.ring .name').nth(1).waitFor()
  const panel = await first.page.locator('.ring-panel').boundingBox()
  for (const name of await first.page.locator('.ring .name').all()) {
    const box = await name.boundingBox()
    t.ok(box && panel && box.x >= panel.x, 'names fit into the panel')
  }
  for (const [colorScheme, width] of [
    ['light', 1280],
    ['dark', 1280],
    ['light', 390],
  ] as const) {
    const { page, found } = await open(t, stage, { colorScheme, viewport: { width, height: 800 } })
    await shows(page, '.health', '30 of 100 peers dead')
    t.equal(await page.locator('.ring .shape.dead').count(), 30)
    t.ok((await page.locator('.peers .row').count()) < 60, 'rows out of sight are not in the document')
    for (const view of ['1', '2', '3', '4', '5']) {
      await page.keyboard.press(view)
      await page.locator('main').waitFor()
      if (view === '5') await page.getByRole('button', { name: 'invoice' }).click()
      t.strictSame(await flaws(page), [], `${colorScheme}, ${width}, view ${view}`)
    }
    const wide = await page.evaluate('document.documentElement.scrollWidth > innerWidth')
    t.notOk(wide, 'the page needs no horizontal scrolling')
    t.strictSame(found, [])
  }
})

t.test('the dashboard keeps a bounded number of events under load', async (t) => {
  const a = await served(t)
  const { page, found } = await open(t, a)
  await shows(page, '.health', 'This peer is alone')
  await page.keyboard.press('3')
  const b = await served(t, {}, [a.name])
  for (let round = 0; round < 30; round++) {
    for (let i = 0; i < 200; i++) b.set(`key:${i}`, round)
    await new Promise((resolve) => setImmediate(resolve))
  }
  b.say('the:last')
  await shows(page, '.events .row', 'the:last')
  t.ok((await page.locator('.events .row').count()) < 80)
  const rows = await page.locator('.events [role=table]').getAttribute('aria-rowcount')
  t.ok(Number(rows) <= 2_011, `${rows} rows, including the header and at most one gap per batch`)
  t.strictSame(found, [])
})
