"""A Django project without a function.toml gets its host name, its static files, and an SQLite database that lasts."""

import shutil

import pytest
from offline import offline
from support import ROOT, Cluster

START = "import os\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')\n"
SETTINGS = """
from pathlib import Path
BASE_DIR = Path(__file__).parent.parent
SECRET_KEY, ROOT_URLCONF, STATIC_URL = "test", "shop.urls", "static/"
ALLOWED_HOSTS = ["elsewhere.example"]
INSTALLED_APPS = ["django.contrib.sessions", "django.contrib.staticfiles", "shop"]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
"""
URLS = """
import os
from django.contrib.sessions.models import Session
from django.http import JsonResponse
from django.templatetags.static import static
from django.urls import path
facts = lambda: {"rows": Session.objects.count(), "styles": static("a.css"), "hosts": os.environ["MUSTER_HOSTS"]}
urlpatterns = [path("", lambda request: JsonResponse(facts()))]
"""
HASHED = """
STATIC_ROOT = BASE_DIR / "collected"
STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}}
"""
MEDIA = 'MEDIA_URL = "media/"\nMEDIA_ROOT = BASE_DIR / "media"\n'
STORE = """
import io
from django.contrib.sessions.backends.db import SessionStore
from django.core.files.storage import default_storage
SessionStore().create()
default_storage.save("a.html", io.BytesIO(b"upload"))
"""
ONLY_IN_INSTANCES = "import os\nos.environ['MUSTER_INSTANCE']\n"


@pytest.mark.slow
def test_a_project_in_a_subdirectory(tmp_path):
    top = tmp_path / "shop"
    (top / "web/shop/static").mkdir(parents=True)
    shutil.copy(ROOT / "runtime/examples/django/requirements.txt", top)
    for path, text in {
        "manage.py": START + "from django.core.management import execute_from_command_line as run\nrun()",
        "shop/__init__.py": "",
        "shop/wsgi.py": START + "from django.core.wsgi import get_wsgi_application as get\napplication = get()",
        "shop/urls.py": URLS,
        "shop/static/a.css": "styles",
    }.items():
        (top / "web" / path).write_text(text)
    (tmp_path / "cluster").mkdir()
    with offline(), Cluster(tmp_path / "cluster") as cluster:
        for more, is_built in [("", False), (HASHED + ONLY_IN_INSTANCES, False), (HASHED, True)]:
            (top / "web/shop/settings.py").write_text(SETTINGS + more)
            cluster.cli("up", top, "--public")
            facts = cluster.http("GET", "/", headers={"Host": "shop.localhost"}).json()
            assert (facts["rows"], facts["hosts"]) == (0, "shop.localhost")
            assert cluster.http("GET", facts["styles"], headers={"Host": "shop.localhost"}).text == "styles"
            assert cluster.http("GET", "/function/shop/", headers={"Host": "other.example"}).status_code == 400
            assert (top / "web/collected").exists() == is_built
            cluster.cli("delete", "shop", "--force")
            (top / "function.toml").unlink()

        (top / "web/shop/settings.py").write_text(SETTINGS + MEDIA)
        (top / "web/shop/store.py").write_text(STORE)
        cluster.cli("up", top, "--public")
        cluster.cli("exec", "shop", "--", "sh", "-c", "cd web && python manage.py shell -c 'import shop.store'")
        for parts, status in [("hosts,static", 404), ("hosts,static,media", 200)]:
            cluster.cli("up", top, "--env", f"MUSTER_DJANGO={parts}", "--env", "AGAIN=1")
            assert cluster.http("GET", "/", headers={"Host": "shop.localhost"}).json()["rows"] == 1
            assert cluster.http("GET", "/media/a.html", headers={"Host": "shop.localhost"}).status_code == status
        upload = cluster.http("GET", "/media/a.html", headers={"Host": "shop.localhost"})
        assert (upload.text, upload.headers["Content-Security-Policy"]) == ("upload", "sandbox")
