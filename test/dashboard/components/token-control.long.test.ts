import t from 'tap'
import { served } from '../../http/fixtures/ask.js'
import { button, openView, shows, unlock } from '../fixtures/page.js'

t.test('after a wrong token, the form leaves the focus alone and Escape closes it', async (t) => {
  const a = await served(t, { http: { token: 'long-secret', private: false } })
  const page = await openView(t, a, 'cluster')
  await button(page, 'Unlock').click()
  await unlock(page, 'wrong-secret')
  await shows(page, '.unlock', 'Wrong token.')
  await page.getByLabel('Search peers').click()
  await served(t, {}, [a.name])
  await shows(page, '.health', '2 of 2 peers alive')
  t.equal(await page.evaluate('document.activeElement.ariaLabel'), 'Search peers')
  await page.getByLabel('Token').press('Escape')
  await page.locator('.unlock').waitFor({ state: 'detached' })
  await button(page, 'Unlock').click()
  await unlock(page, 'x'.repeat(10_000))
  await shows(page, '.unlock', 'Wrong token.')
  await unlock(page, ' long-secret ')
  await t.resolves(button(page, 'Lock').waitFor())
})
