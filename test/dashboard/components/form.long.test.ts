import type { Locator, Page } from 'playwright-core'
import t from 'tap'
import { served } from '../../http/fixtures/ask.js'
import { failingMail } from '../fixtures/jobs.js'
import { button, openFolder, openView, shows, submit } from '../fixtures/page.js'
import { Relay } from '../fixtures/relay.js'

/**
 * Clicks the position of `target` as soon as the page has put the given form's button there. Runs in the page, so that
 * the delay doesn't depend on the machine's speed. `clicked` resolves with the name of the form that got the click.
 */
async function clickWhenReplaced(page: Page, target: Locator): Promise<{ clicked: Promise<string> }> {
  await target.click({ trial: true })
  const { x = 0, y = 0 } = (await target.boundingBox()) ?? {}
  await page.evaluate(`{
    const at = () => document.elementFromPoint(${x + 10}, ${y + 10})
    const first = at()
    window.clicked = new Promise((resolve) => {
      const look = () => {
        if (at() === first || !at().matches('button')) return requestAnimationFrame(look)
        at().click()
        resolve(at().form.ariaLabel)
      }
      look()
    })
    0
  }`)
  return { clicked: page.evaluate<string>('clicked') }
}

/** Returns the writes that the page sends from now on. */
function recordWrites(page: Page): string[] {
  const writes: string[] = []
  page.on('request', (request) => {
    if (request.method() !== 'GET') writes.push(`${request.method()} ${new URL(request.url()).pathname}`)
  })
  return writes
}

for (const [state, label] of [
  ['dead', 'Discard'],
  ['waiting', 'Cancel'],
] as const) {
  t.test(`a second click on ${label} spares the job that has moved under the pointer`, async (t) => {
    const a = await served(t)
    const mail = failingMail(t, a, await openFolder(t))
    if (state === 'waiting') await mail.work.pause('mail')
    for (let i = 0; i < 4; i++) await (state === 'dead' ? mail.fail() : mail.work.enqueue('mail', 'to ann'))
    const page = await openView(t, a, `queues?name=mail&state=${state}`)
    const writes = recordWrites(page)
    const second = button(page, label).nth(1)
    const name = await second.locator('..').getAttribute('aria-label')
    const { clicked } = await clickWhenReplaced(page, second)
    await second.click()
    t.match(await clicked, new RegExp(`^${label} `))
    t.not(await clicked, name, 'the second click hit another job')
    await second.click({ trial: true })
    t.strictSame(writes, [`DELETE /jobs/${name?.split(' ')[1]}`])
    await second.click()
    await page.locator('.letters li').nth(2).waitFor({ state: 'detached' })
    t.equal(writes.length, 2, 'a deliberate click works')
  })
}

t.test('a click is ignored if a new job has just pushed another one under the pointer', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  for (let i = 0; i < 2; i++) await mail.work.enqueue('mail', 1, { delay: 3_600_000 + i })
  const page = await openView(t, a, 'queues?name=mail&state=delayed')
  const writes = recordWrites(page)
  const { clicked } = await clickWhenReplaced(page, button(page, 'Cancel').nth(1))
  await page.mouse.move(0, 0)
  await mail.work.enqueue('mail', 1, { delay: 3_000_000 })
  t.match(await clicked, /^Cancel /)
  await shows(page, '.notice', 'Click ignored')
  await button(page, 'Cancel').nth(1).click({ trial: true })
  t.strictSame(writes, [])
})

t.test('a double click, a repeated Enter and a held Enter each run an action once', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.work.schedule('mail', 3_600_000)
  const page = await openView(t, a, 'queues')
  const writes = recordWrites(page)
  const runNow = button(page, 'Run now')
  await runNow.click()
  // The second click of a very slow double click.
  await runNow.click({ trial: true })
  await runNow.dispatchEvent('click', { detail: 2 })
  await page.keyboard.press('3')
  await page.getByLabel('event', { exact: true }).fill('hello')
  await page.keyboard.down('Enter')
  await shows(page, 'output', 'Published "hello".')
  await button(page, 'Say').click({ trial: true })
  await page.keyboard.down('Enter')
  await page.keyboard.up('Enter')
  await page.getByLabel('event', { exact: true }).fill('again')
  await page.evaluate(`(async () => {
    document.querySelector('form.act').requestSubmit()
    await new Promise((resolve) => new MutationObserver(() => document.querySelector('output') && resolve())
      .observe(document.body, { childList: true, subtree: true }))
    document.querySelector('form.act').requestSubmit()
  })()`)
  await shows(page, '.events .row', 'again')
  t.strictSame(writes, ['POST /schedules/mail', 'POST /events/hello', 'POST /events/again'])
})

t.test('a form sends nothing while the page is out of date', async (t) => {
  const a = await served(t)
  const relay = await Relay.start(t, a)
  const page = await openView(t, relay, 'state')
  relay.cut()
  await shows(page, '.status', 'lost')
  t.equal(await submit(page, 'Set', { key: 'k' }), 'Nothing was sent, because the page is out of date.')
})

t.test('an overlong search is shortened, and keeps the connection', async (t) => {
  const a = await served(t)
  a.set('k', 1)
  const page = await openView(t, a, 'events')
  let sockets = 0
  page.on('websocket', () => sockets++)
  await page.getByLabel('Search events').fill('\u0001'.repeat(1_100))
  await page.getByRole('link', { name: 'state' }).click()
  await shows(page, '.keys .row', 'k')
  await page.getByLabel('Search keys').fill('語'.repeat(1_100))
  await shows(page, '.empty', 'No matching keys.')
  t.equal(sockets, 0)
})
