// Keeps the keyboard focus in place when the focused control disappears, as a button does after its action has succeeded.

/** Moves the focus of a removed element to its closest remaining ancestor. Returns the function that stops this. */
export function keepFocusWithin(main: HTMLElement): () => void {
  let path: HTMLElement[] = [];
  const remember = (event: FocusEvent): void => {
    // A dialog returns the focus to its opener by itself.
    if ((event.target as Element).closest("dialog") === null)
      path = event.composedPath().filter((one) => one instanceof HTMLElement);
  };
  const restore = (): void => {
    if (path[0]?.isConnected !== false || document.activeElement !== document.body) return;
    const ancestor = path.find((one) => one.isConnected) ?? main;
    path = [];
    if (!ancestor.hasAttribute("tabindex")) {
      ancestor.tabIndex = -1;
      ancestor.addEventListener("blur", () => ancestor.removeAttribute("tabindex"), { once: true });
    }
    ancestor.focus({ preventScroll: true });
  };
  // The delay lets a component that manages its own focus go first.
  const observer = new MutationObserver(() => path[0]?.isConnected === false && setTimeout(restore));
  observer.observe(document.body, { childList: true, subtree: true });
  main.addEventListener("focusin", remember);
  return () => {
    observer.disconnect();
    main.removeEventListener("focusin", remember);
  };
}
