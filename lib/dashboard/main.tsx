import './language.js'
import { render } from 'preact'
import 'uplot/dist/uPlot.min.css'
import { App } from './app.js'
import { Feed } from './data/feed.js'
import './style.css'
import { restoreTheme } from './theme.js'

restoreTheme()
const container = document.querySelector('#app')
if (container) render(<App feed={new Feed()} />, container)
