import type { Page } from 'playwright-core'
import t, { type Test } from 'tap'
import type { LiveDelta } from '../../../lib/http/live/protocol.js'
import { until } from '../../fixtures/until.js'
import { served } from '../../http/fixtures/ask.js'
import { button, flaws, open, openView, shows, submit } from '../fixtures/page.js'
import { Relay } from '../fixtures/relay.js'

/** Returns the names and notes in the rendered rows, from the top. */
const rows = (page: Page): Promise<string[]> => page.locator('.events .body :is(.c-name, .gap)').allTextContents()
const rowCount = async (page: Page): Promise<number> =>
  Number(await page.locator('.events [role=table]').getAttribute('aria-rowcount')) - 1

const confirmed = (frames: readonly string[], text: string) =>
  until(() => frames.some((frame) => (JSON.parse(frame) as LiveDelta).filter?.text === text))

/** Types a filter, and waits until the peer has confirmed it. */
async function filter(page: Page, frames: string[], text: string): Promise<void> {
  frames.length = 0
  await page.getByLabel('Search events').fill(text)
  await confirmed(frames, text)
}

async function openEvents(t: Test, peer: { port: number }) {
  const { page } = await open(t, peer, {}, '/plain')
  const frames: string[] = []
  page.on('websocket', (socket) => socket.on('framereceived', ({ payload }) => frames.push(String(payload))))
  await page.goto(new URL('/#events', page.url()).href)
  await shows(page, '.status', 'live')
  return { page, frames }
}

t.test('a burst is kept whole, and a flood is marked where it was cut, with the count for this filter', async (t) => {
  const a = await served(t)
  const { page, frames } = await openEvents(t, a)
  const say = async (name: string, count: number): Promise<void> => {
    for (let i = 1; i <= count; i++) a.say(`${name} ${i}`)
    await shows(page, '.events .c-name', new RegExp(`^${name} ${count}$`))
  }
  await say('burst', 500)
  t.equal(await rowCount(page), 500)
  await say('noise', 2_700)
  await filter(page, frames, 'order')
  await shows(page, '.empty', 'No events match the filter.')
  t.strictSame(await rows(page), ['Entries may be missing: too many arrived.'])
  await say('order', 2_300)
  t.equal(await rowCount(page), 2_001)
  await page.locator('.events').evaluate((list) => list.scrollTo(0, 1e6))
  await shows(page, '.gap', 'missing')
  t.strictSame((await rows(page)).slice(-2), ['order 301', '300 entries missing: too many arrived.'])
  t.strictSame(await flaws(page), [])
})

t.test('a disconnection and a narrower filter leave markers where entries are missing', async (t) => {
  const a = await served(t)
  const relay = await Relay.start(t, a)
  const { page, frames } = await openEvents(t, relay)
  const say = (name: string): Promise<void> => (a.say(name), shows(page, '.events .c-name', name))
  await say('one')
  relay.cut()
  await shows(page, '.status', 'lost')
  relay.restore()
  await shows(page, '.status', 'live')
  await filter(page, frames, 'two')
  a.say('hidden')
  await say('two')
  await filter(page, frames, '')
  await say('three')
  t.strictSame(await rows(page), [
    'three',
    'Entries may be missing: the filter changed.',
    'two',
    'Entries may be missing: disconnected.',
    'one',
  ])
})

t.test('the filter matches the search field even if the user leaves the view immediately', async (t) => {
  const a = await served(t)
  const { page, frames } = await openEvents(t, a)
  await filter(page, frames, 'order')
  await page.getByLabel('Search events').evaluate((input) => {
    Reflect.set(input, 'value', '')
    input.dispatchEvent(new Event('input'))
    Reflect.get(globalThis, 'location').hash = 'cluster'
  })
  await confirmed(frames, '')
  a.say('other')
  await page.getByRole('link', { name: 'events' }).click()
  await t.resolves(shows(page, '.events .c-name', 'other'))
})

t.test('membership changes use the words of the Cluster view, and Say requires a name', async (t) => {
  const a = await served(t)
  const page = await openView(t, a, 'events')
  const b = await served(t, {}, [a.name])
  await shows(page, '.events .c-name', /^alive$/)
  await button(page, 'Pause').click()
  await button(page, 'say').click()
  a.say('not counted')
  await b.stop()
  await shows(page, '.pause', 'Resume (1 new)')
  await page.locator('.pause').click()
  await shows(page, '.events .c-name', /^left$/)
  t.equal(await submit(page, 'Say', { data: '1' }), 'Enter the name of an event.')
})
